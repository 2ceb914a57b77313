//! Keeps the futures of connections and requests small.

use std::pin::Pin;

/// Boxes a step that few requests take. Its state then needs no room in the caller's future, and
/// its code isn't inlined between that of all requests.
#[cold]
#[inline(never)]
pub fn out_of_line<'a, F: Future + 'a>(
    start: impl FnOnce() -> F,
) -> Pin<Box<dyn Future<Output = F::Output> + 'a>> {
    Box::pin(start())
}

/// Like `Box::pin`, but allocates first. The compiler then writes only the future's arguments,
/// instead of copying all of it.
#[inline(always)]
pub fn boxed_in_place<F: Future>(start: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), start()))
}
