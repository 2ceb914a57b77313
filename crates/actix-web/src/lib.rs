//! The proxy as a service of actix-web.
