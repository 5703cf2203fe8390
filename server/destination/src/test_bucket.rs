//! A bucket in memory, for tests.

use crate::storage::{Storage, Upload, partial, unusable};
use config::backup::Location;
use core::cell::RefCell;
use errors::Diagnostic;
use std::collections::BTreeMap;
use std::io::{self, Cursor, Read, Write};

#[derive(Default)]
pub(crate) struct TestBucket(RefCell<BTreeMap<String, Vec<u8>>>);

impl Storage for TestBucket {
    fn location(&self) -> Location {
        Location::S3 { bucket: "test".to_owned(), prefix: String::new() }
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, Diagnostic> {
        let objects = self.0.borrow();
        let found = objects.iter().filter(|(name, _)| name.starts_with(prefix));
        Ok(found.map(|(name, bytes)| (name.clone(), ring::to_u64(bytes.len()))).collect())
    }

    fn read(&self, name: &str) -> Result<Box<dyn Read>, Diagnostic> {
        let bytes = self.0.borrow().get(name).cloned();
        Ok(Box::new(Cursor::new(bytes.ok_or_else(|| unusable("read", &self.location(), name, ""))?)))
    }

    fn touch(&self, name: &str) -> Result<(), Diagnostic> {
        self.0.borrow_mut().insert(name.to_owned(), Vec::new());
        Ok(())
    }

    fn delete(&self, name: &str) -> Result<(), Diagnostic> {
        self.0.borrow_mut().remove(name);
        Ok(())
    }

    fn create(&self, name: &str, _: u64) -> Result<Box<dyn Upload + '_>, Diagnostic> {
        self.touch(&partial(name))?;
        Ok(Box::new(TestUpload { bucket: self, name: name.to_owned(), bytes: Vec::new() }))
    }

    fn abort(&self, _: &str) -> Result<(), Diagnostic> {
        Ok(())
    }
}

struct TestUpload<'a> {
    bucket: &'a TestBucket,
    name: String,
    bytes: Vec<u8>,
}

impl Write for TestUpload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for TestUpload<'_> {
    fn finish(self: Box<Self>) -> Result<(u64, Box<dyn Read>), Diagnostic> {
        let length = ring::to_u64(self.bytes.len());
        self.bucket.0.borrow_mut().insert(self.name.clone(), self.bytes);
        Ok((length, self.bucket.read(&self.name)?))
    }
}
