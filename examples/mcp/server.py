"""An MCP server for notes. Arguments: the port, and optionally the address to listen on."""

import sys

from mcp.server.mcpserver import MCPServer

server = MCPServer("notes", log_level="WARNING")
notes: dict[str, str] = {"welcome": "This note came through Troop."}


@server.tool()
def search(text: str) -> dict[str, str]:
    """Returns the notes that contain a text, by title."""
    return {title: note for title, note in notes.items() if text.lower() in note.lower()}


@server.tool()
def add_note(title: str, text: str) -> str:
    """Saves a note."""
    notes[title] = text
    return "Saved."


@server.tool()
def delete_note(title: str) -> str:
    """Deletes a note."""
    return "There is no such note." if notes.pop(title, None) is None else "Deleted."


if __name__ == "__main__":
    host = sys.argv[2] if len(sys.argv) > 2 else "127.0.0.1"
    server.run("streamable-http", host=host, port=int(sys.argv[1]))
