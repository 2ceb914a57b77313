// Loaded with `node --import` before servers that have no option for their address, so that they only listen on 127.0.0.1.

import { Server } from "node:net";

const listen = Server.prototype.listen as (...parameters: unknown[]) => Server;

Server.prototype.listen = function (this: Server, port: unknown, ...rest: unknown[]) {
  return listen.call(this, Number(port), "127.0.0.1", ...rest.filter((parameter) => typeof parameter === "function"));
};
