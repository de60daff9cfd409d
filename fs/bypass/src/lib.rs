//! The preload library and the C API.
