//! Tests of config_check.
