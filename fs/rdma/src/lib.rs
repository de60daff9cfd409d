//! Loads the verbs library and wraps its C table in safe types.
