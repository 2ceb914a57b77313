//! What holds for each plugin, vault and health check that calls a server.

mod callers;
mod certificates;
mod responses;
