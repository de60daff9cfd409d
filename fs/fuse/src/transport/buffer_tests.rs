use super::*;

fn pool() -> &'static BufferPool {
    Box::leak(Box::new(BufferPool::new(1 << 20)))
}

#[test]
fn large_requests_are_not_copied_and_buffer_is_reused() {
    let pool = pool();
    let mut buffer = Buffer::new(pool, 1000);
    buffer.memory()[..3].copy_from_slice(b"abc");
    let at = buffer.memory().as_ptr();
    let large = buffer.fill(500);
    assert_eq!((large.as_ptr(), large.len(), &large[..3]), (at, 500, &b"abc"[..]));
    assert_ne!(buffer.memory().as_ptr(), at);
    let part = large.slice(1..2);
    drop(large);
    assert_ne!(Buffer::new(pool, 1000).memory().as_ptr(), at);
    drop(part);
    assert_eq!(Buffer::new(pool, 1000).memory().as_ptr(), at);
}

#[test]
fn small_requests_are_copied() {
    let pool = pool();
    let mut buffer = Buffer::new(pool, 1000);
    buffer.memory()[..3].copy_from_slice(b"abc");
    let at = buffer.memory().as_ptr();
    assert_eq!(buffer.fill(3), &b"abc"[..]);
    assert_eq!(buffer.memory().as_ptr(), at);
}
