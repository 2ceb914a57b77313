// An HTTP/2 server without TLS, whose paths name what it does: node http2_server.mjs PORT
import { createServer } from "node:http2";

const large = Object.fromEntries([1, 2, 3, 4, 5, 6].map((n) => [`x-${n}`, "~".repeat(50_000)]));

const paths = {
  "/connection": (request, response) => response.end(String(request.socket.remotePort)),
  "/target": (request, response) => response.end(request.url),
  "/echo": (request, response) => request.pipe(response),
  "/large-header": (_, response) => response.writeHead(200, large).end(),
  "/large-trailer": (_, response) => {
    response.addTrailers(large);
    response.end("a body");
  },
  "/reset": (request) => request.stream.close(2),
  "/early-hints": (request, response) => {
    response.writeEarlyHints({ link: "</a.css>; rel=preload" });
    request.resume().on("end", () => response.end());
  },
  "/early-response": (_, response) => response.writeHead(413).end("too large"),
};

const server = createServer({ maxSendHeaderBlockLength: 1 << 20 }, (request, response) => {
  paths[request.url.split("?")[0]](request, response);
});
server.listen(Number(process.argv[2]), "127.0.0.1");
