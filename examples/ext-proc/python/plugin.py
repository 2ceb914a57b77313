"""Rejects requests without a tenant, and tells the service and the client which one they have."""

import asyncio
from collections.abc import AsyncIterator

import grpc
from envoy.service.ext_proc.v3 import external_processor_pb2_grpc as rpc
from envoy.service.ext_proc.v3.external_processor_pb2 import ProcessingRequest, ProcessingResponse


class Tenants(rpc.ExternalProcessorServicer):
    async def Process(self, messages: AsyncIterator[ProcessingRequest], _: object) -> AsyncIterator[ProcessingResponse]:
        request = (await anext(messages)).request_headers
        tenant = {header.key: header.raw_value for header in request.headers.headers}.get("x-tenant")
        if not tenant:
            yield ProcessingResponse(immediate_response={"status": {"code": 403}, "body": b"Which tenant?\n"})
            return

        change = {"header_mutation": {"set_headers": [{"header": {"key": "x-tenant", "raw_value": tenant.lower()}}]}}
        yield ProcessingResponse(request_headers={"response": change})
        async for _response in messages:
            yield ProcessingResponse(response_headers={"response": change})


async def main() -> None:
    server = grpc.aio.server()
    rpc.add_ExternalProcessorServicer_to_server(Tenants(), server)
    server.add_insecure_port("127.0.0.1:50051")
    await server.start()
    await server.wait_for_termination()


asyncio.run(main())
