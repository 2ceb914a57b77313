"""request-mirror and request-deadline with gRPC calls."""

import grpc
import pytest
from echo_gateway import Chat, EchoGateway, status
from harness import wait_for


def test_a_mirror_follows_a_call_while_it_is_open(echo: EchoGateway) -> None:
    mirror = echo.new_server()
    stub = echo.stub({"request-mirror": {"mirrors": [{"service": echo.publish(port=mirror.port)}]}})

    chat = Chat(stub)
    (copy,) = wait_for("the mirror has the call", lambda: mirror.calls)
    assert not copy.ended.is_set()

    chat.ping()
    chat.close()
    wait_for("the copy has ended normally", lambda: 'troop_mirrored_requests_total{result="sent"} 1' in echo.node.metrics())


def test_a_deadline_ends_a_call_with_its_status(echo: EchoGateway) -> None:
    assert status(echo.stub({"request-deadline": {"request_timeout": 200}}), hang=True) == "DEADLINE_EXCEEDED"

    chat = Chat(echo.stub({"request-deadline": {"request_timeout": 2000}}))
    with pytest.raises(grpc.RpcError):
        next(chat.call)
    assert (chat.call.code(), chat.call.details()) == (grpc.StatusCode.DEADLINE_EXCEEDED, "The upstream server is timing out")
    chat.notes.put(None)
