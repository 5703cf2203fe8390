//! Atomic writes of files.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use platform::atomic_file::{PRIVATE_MODE, Readers, write};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

const UNCHANGED: Readers = Readers::Unchanged { new_mode: PRIVATE_MODE };

fn contents_and_mode(path: &Path) -> (String, u32) {
    (fs::read_to_string(path).unwrap(), fs::metadata(path).unwrap().permissions().mode() & 0o777)
}

#[test]
fn a_replaced_file_keeps_its_mode_and_its_link_unless_it_must_be_private() {
    let folder = tempfile::tempdir().unwrap();
    let [file, link] = ["file", "link"].map(|name| folder.path().join(name));
    write(&file, b"first", UNCHANGED).unwrap();
    assert_eq!(contents_and_mode(&file), ("first".to_owned(), 0o600));
    fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
    symlink("file", &link).unwrap();
    write(&link, b"second", UNCHANGED).unwrap();
    assert_eq!((contents_and_mode(&file), link.is_symlink()), (("second".to_owned(), 0o640), true));
    write(&file, b"third", Readers::OnlyOwner).unwrap();
    assert_eq!(contents_and_mode(&file), ("third".to_owned(), 0o600));
}

#[test]
fn a_failed_write_leaves_no_file_behind() {
    let folder = tempfile::tempdir().unwrap();
    let occupied = folder.path().join("occupied");
    fs::create_dir(&occupied).unwrap();
    write(&occupied, b"secret", Readers::OnlyOwner).unwrap_err();
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
}
