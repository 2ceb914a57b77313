//! Amounts that all workers draw from, without waiting for each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// What is left of an amount.
pub struct Budget(AtomicUsize);

/// A part of a budget. It is given back when it is dropped.
pub struct BudgetShare {
    budget: Arc<Budget>,
    amount: usize,
}

impl Budget {
    pub fn new(amount: usize) -> Arc<Self> {
        Arc::new(Self(AtomicUsize::new(amount)))
    }

    /// Takes an amount, if that much is left.
    pub fn take(self: &Arc<Self>, amount: usize) -> Option<BudgetShare> {
        let subtract = |left: usize| left.checked_sub(amount);
        self.0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, subtract)
            .ok()?;
        Some(BudgetShare {
            budget: Arc::clone(self),
            amount,
        })
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.budget.0.fetch_add(self.amount, Ordering::Relaxed);
    }
}
