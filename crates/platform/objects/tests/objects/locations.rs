//! URLs of stores.

use everspan_objects::StoreLocation;

use crate::invalid;

#[test]
fn equivalent_store_urls_parse_to_equal_locations() {
    let parse = |text| StoreLocation::parse(text).unwrap();
    assert_eq!(parse("s3://bucket/a/b/"), parse("S3A://bucket/a/b"));
    assert_eq!(parse("file:///var/my%20backup"), parse("/var/my backup/"));
    assert_ne!(parse("s3://bucket/a"), parse("gs://bucket/a"));
    assert_ne!(parse("s3://bucket/a"), parse("s3://bucket/b"));
}

#[test]
fn invalid_store_urls_are_rejected_without_leaking_them() {
    for text in [
        "",
        "s3://",
        "s3:/hidden",
        "s3://key:hidden@bucket/a",
        "s3://key:hid/hidden@bucket",
        "az://container/a?sig=hidden",
        "az://container@hidden.example.com",
        "s3://bucket/../hidden",
        "s3://bucket//hidden",
        "https://hidden.example.com/bucket",
        "ftp://hidden",
        "file://hidden/a",
        "file://",
    ] {
        assert!(!invalid(StoreLocation::parse(text)).contains("hidden"), "{text}");
    }
}
