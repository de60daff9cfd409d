use forebay_types::{LifetimeClass, PgId, ShardId};

use super::*;

#[test]
fn altered_receipt_fails_verification() {
    let key = ReceiptKey::derive(b"cluster key");
    let stripe = StripeId::new(PgId(7), ShardId(3), LifetimeClass::Job, 9);
    let good = key.sign_receipt(DriveId(1), stripe, 2, 4096);
    assert!(key.check_receipt(&good));
    assert!(!ReceiptKey::derive(b"another key").check_receipt(&good));
    for bad in [
        Receipt { drive: DriveId(2), ..good },
        Receipt { stripe: StripeId(stripe.0 + 1), ..good },
        Receipt { index: 3, ..good },
        Receipt { chunk_bytes: 8192, ..good },
        Receipt { seal: [0; 16], ..good },
    ] {
        assert!(!key.check_receipt(&bad), "{bad:?}");
    }
}

#[test]
fn first_key_signs_and_every_key_verifies() {
    let (old, new) = (ReceiptKey::derive(&[1; 32]), ReceiptKey::derive(&[2; 32]));
    let both = ReceiptKey::following(|| vec![[2; 32], [1; 32]]);
    let stripe = StripeId::new(PgId(7), ShardId(3), LifetimeClass::Job, 9);
    let sign = |key: &ReceiptKey| key.sign_receipt(DriveId(1), stripe, 2, 4096);
    assert_eq!(sign(&both), sign(&new));
    assert!(both.check_receipt(&sign(&old)) && both.check_receipt(&sign(&new)));
    assert!(!both.check_receipt(&sign(&ReceiptKey::derive(&[3; 32]))));
}
