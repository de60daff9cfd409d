//! RDMA verbs behind a versioned C table, in a library that the daemons load at run time.
