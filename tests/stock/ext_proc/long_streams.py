"""Many streams wait for a processor that hangs. `./test long ext_proc` runs this file."""

import re
import socket
from pathlib import Path

from harness import Gateway, wait_for
from routes import ON_ALL_WORKERS, Route
from servers import EVENTS, Instead, chunk

MIB = 1 << 20


def anonymous_memory(gateway: Gateway) -> int:
    status = Path(f"/proc/{gateway.child.pid}/status").read_text()
    return int(re.findall(r"RssAnon:\s+(\d+)", status)[0]) << 10


@ON_ALL_WORKERS
def test_a_thousand_streams_beside_a_hanging_processor_take_little_memory_and_harm_no_other_route(route: Route) -> None:
    plain, processed = Route(route.lab, route.gateway), Route(route.lab, route.gateway)
    processed.process(response_body="streamed")

    # Each response has 4 MiB, which a gateway that went on reading would have to keep.
    route.service.parts = [EVENTS, *[chunk(b"data: %s\n\n" % bytes(1016) * 32)] * 128]
    route.processor.script = {"response_body": Instead.HANG}
    route.process(response_body="streamed", timeout=600_000)
    before, clients = anonymous_memory(route.gateway), []
    for _ in range(1000):
        clients.append(route.lab.enter_context(socket.create_connection(("127.0.0.1", route.gateway.port))))
        clients[-1].sendall(f"GET / HTTP/1.1\r\nHost: {route.name}\r\n\r\n".encode())
    wait_for("all streams hang", lambda: sum(stream.is_hanging for stream in route.processor.streams) == 1000)

    def others_work_while_nothing_moves() -> bool:
        written = route.service.written
        assert {other.send().body for other in (plain, processed) for _ in range(10)} == {b"hello"}
        return route.service.written == written

    wait_for("the responses have stalled", others_work_while_nothing_moves)
    assert route.service.written < 1000 * MIB
    grown = anonymous_memory(route.gateway) - before
    print(f"1,000 streams take {grown / MIB:.0f} MiB")
    assert grown < 200 * MIB

    for client in clients:
        client.close()
    wait_for("all streams are canceled", lambda: all(stream.end == "canceled" for stream in route.processor.streams))
