//! Reads the files that the operator names, up to a size that keeps a wrong path from using up the
//! memory.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

/// Several times a bundle of all public root certificates, which is the largest sensible file.
const MAX_MEBIBYTES: u64 = 1;

pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    // A pipe or a device does not tell its size beforehand.
    let max_bytes = MAX_MEBIBYTES << 20;
    let mut bytes = Vec::new();
    let mut start = File::open(path)?.take(max_bytes + 1);
    if start.read_to_end(&mut bytes)? as u64 > max_bytes {
        let cause = format!("it is larger than the limit of {MAX_MEBIBYTES} MiB");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, cause));
    }
    Ok(bytes)
}

pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    io::read_to_string(read(path)?.as_slice())
}
