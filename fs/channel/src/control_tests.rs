use std::vec::Vec;

use super::*;

fn bytes(message: Message) -> Vec<u8> {
    message.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

#[test]
fn only_exact_messages_are_decoded() {
    let attach = bytes([REQUEST_MAGIC, 1, 5, 1, 0, 0]);
    assert_eq!(Control::decode(COMMAND, &attach), Some(Control::Attach { memfd: 5, persistent: true }));
    assert_eq!(Control::decode(COMMAND + 1, &attach), None);
    for len in 0..attach.len() {
        assert_eq!(Control::decode(COMMAND, &attach[..len]), None);
    }
    let wrong = [[REPLY_MAGIC, 2, 5, 0, 0, 0], [REQUEST_MAGIC, 1, 1 << 31, 0, 0, 0], [REQUEST_MAGIC, 2, 5, 0, 0, 1]];
    for message in wrong {
        assert_eq!(Control::decode(COMMAND, &bytes(message)), None);
    }
}

#[test]
fn a_write_bypasses_above_the_mark_and_after_a_required_first_page() {
    let binding = Binding { write_from: 8192, ..Binding::NOTHING };
    assert_eq!([0, 8192, 9000].map(|offset| binding.bypass_from(offset)), [8192, 8192, 9000]);
    let binding = Binding { kernel_first_bytes: 4096, ..binding };
    assert_eq!([0, 8192, 9000].map(|offset| binding.bypass_from(offset)), [8192, 12288, 12288]);
    assert_eq!(Binding::NOTHING.bypass_from(0), u64::MAX);
}
