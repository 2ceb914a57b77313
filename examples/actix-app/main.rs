//! An application of actix-web with Troop mounted in it. `docs/how-to/actix-web.md` explains it.
//!
//! `kong.yml` beside this file has a route with `key-auth` and a rate limit that all instances of
//! the application share.

use std::error::Error;
use std::net::TcpListener;

use actix_web::middleware::DefaultHeaders;
use actix_web::{App, web};
use tokio::signal::unix::{SignalKind, signal};
use troop::web::Gateway;

#[actix_rt::main]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::var("APP_LISTEN").unwrap_or_else(|_| "127.0.0.1:8000".to_owned());
    let mut terminate = signal(SignalKind::terminate())?;
    let gateway = Gateway::start(None).await?;
    let proxy = gateway.service();

    let app = move || {
        App::new()
            .wrap(DefaultHeaders::new().add(("X-Served-By", "my-app")))
            .route(
                "/hello",
                web::get().to(async || "Hello from the application\n"),
            )
            .default_service(proxy.clone())
    };
    let (listener, threads) = (
        TcpListener::bind(address)?,
        std::thread::available_parallelism()?,
    );
    gateway.service().serve(listener, threads, app).await?;

    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    gateway.stop().await;
    Ok(())
}
