//! Shared-memory channels between applications and the client daemon: layout, rings and wake-ups.
