//! What a node provides to plugins and to the proxy.

pub mod aws;
pub mod metrics;
pub mod services;
pub mod session_cipher;
pub mod shared_results;

#[cfg(test)]
fn run<F: Future>(future: F) -> F::Output {
    actix_rt::System::new().block_on(future)
}
