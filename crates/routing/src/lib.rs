//! Finds the route of a request, and the address to send it to.

pub mod balancer;
pub mod router;
