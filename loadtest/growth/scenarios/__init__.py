"""All scenarios, in the order in which they run."""

from . import admin, bodies, commands, console, consumers, credentials, lists, llm, mcp, routers

SCENARIOS = [
    scenario
    for module in (routers, lists, bodies, credentials, consumers, mcp, llm, admin, console, commands)
    for scenario in module.SCENARIOS
]
