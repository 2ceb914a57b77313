"""Stands in for an LLM with OpenAI's chat API. It prints each prompt, and replies with an email address."""

import json
from http.server import BaseHTTPRequestHandler, HTTPServer

REPLY = {"role": "assistant", "content": "Ask billing@example.com."}


class Model(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        chat = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        print(chat["messages"][-1]["content"], flush=True)

        self.send_response_only(200)
        self.send_header("Content-Type", "text/event-stream" if chat.get("stream") else "application/json")
        self.end_headers()
        choice = {"index": 0, "delta" if chat.get("stream") else "message": REPLY, "finish_reason": "stop"}
        completion = json.dumps({"id": "1", "model": chat["model"], "choices": [choice]})
        self.wfile.write((f"data: {completion}\n\ndata: [DONE]\n\n" if chat.get("stream") else completion).encode())


HTTPServer(("127.0.0.1", 8091), Model).serve_forever()
