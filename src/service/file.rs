//! Reads the files that the operator names. Each must be a regular file of a limited size, so that
//! it can be read again, and a wrong path neither blocks the program nor uses up its memory.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::Path,
};

/// Several times a bundle of all public root certificates, which is the largest sensible file.
const MAX_MEBIBYTES: u64 = 1;

pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    // This comes first, because opening a pipe waits for a writer.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }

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
