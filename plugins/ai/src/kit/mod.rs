//! What only these plugins share.

pub mod llm;
