//! An application of actix-web with Troop mounted in it. `docs/how-to/actix-web.md` explains it.
//!
//! `kong.yml` beside this file has a route with `key-auth` and a rate limit that all instances of
//! the application share.

use std::error::Error;

use actix_web::middleware::DefaultHeaders;
use actix_web::{App, HttpServer, web};
use troop::web::Gateway;

#[actix_rt::main]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::var("APP_LISTEN").unwrap_or_else(|_| "127.0.0.1:8000".to_owned());
    let gateway = Gateway::start(None).await?;
    let proxy = gateway.service();
    let on_connect = proxy.on_connect();

    let app = move || {
        App::new()
            .wrap(DefaultHeaders::new().add(("X-Served-By", "my-app")))
            .route(
                "/hello",
                web::get().to(async || "Hello from the application\n"),
            )
            .default_service(proxy.clone())
    };
    let server = HttpServer::new(app).on_connect(on_connect);
    // Without this, a proxied request goes on after its client has left.
    let server = server.h1_allow_half_closed(false);
    server.bind(address)?.run().await?;

    gateway.stop().await;
    Ok(())
}
