//! Tests of finalize.
