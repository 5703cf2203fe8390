//! A bucket in memory, for tests. Each request can be made to fail, or to wait for another writer.

use crate::storage::{Storage, Upload, partial, unusable};
use config::backup::Location;
use core::cell::{Cell, RefCell};
use core::ops::Range;
use errors::Diagnostic;
use std::collections::BTreeMap;
use std::io::{self, Cursor, Read, Write};

#[derive(Default)]
pub(crate) struct Objects {
    pub(crate) current: RefCell<BTreeMap<String, Vec<u8>>>,
    /// All that was ever written, as in a replica that gets no deletions.
    pub(crate) replica: RefCell<BTreeMap<String, Vec<u8>>>,
    /// Whether it refuses to delete and to overwrite.
    pub(crate) is_write_once: Cell<bool>,
    /// A listing ends early at these names, as some servers do after many delete markers.
    pub(crate) walls: RefCell<Vec<String>>,
    /// It lists these objects, but does not serve them.
    pub(crate) archived: RefCell<Vec<String>>,
    /// It asks the readers of these objects to slow down.
    pub(crate) throttled: RefCell<Vec<String>>,
}

/// What becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Served,
    Refused,
    /// It takes effect, but its response is lost.
    Unanswered,
    /// An upload loses its last byte.
    Garbled,
}

/// One process's access to the objects.
pub(crate) struct TestBucket<'a> {
    pub(crate) objects: &'a Objects,
    /// It is called before each request, with the request's method.
    pub(crate) fate: &'a dyn Fn(&str) -> Fate,
}

impl<'a> TestBucket<'a> {
    pub(crate) fn reliable(objects: &'a Objects) -> TestBucket<'a> {
        TestBucket { objects, fate: &|_| Fate::Served }
    }

    fn request<T>(&self, method: &str, serve: impl FnOnce(Fate) -> Option<T>) -> Result<T, Diagnostic> {
        let fate = (self.fate)(method);
        let response = if fate == Fate::Refused { None } else { serve(fate) };
        response
            .filter(|_| fate != Fate::Unanswered)
            .ok_or_else(|| unusable(method, &self.location(), "", ""))
    }

    fn is_locked(&self, name: &str) -> bool {
        self.objects.is_write_once.get() && self.objects.current.borrow().contains_key(name)
    }

    fn is_reached(&self, start: &str, name: &str) -> bool {
        !self.objects.walls.borrow().iter().any(|wall| start < wall.as_str() && wall.as_str() <= name)
    }

    fn put(&self, name: &str, mut bytes: Vec<u8>) -> Result<(), Diagnostic> {
        self.request("put", |fate| {
            (!self.is_locked(name)).then(|| {
                bytes.truncate(bytes.len().saturating_sub(usize::from(fate == Fate::Garbled)));
                self.objects.replica.borrow_mut().insert(name.to_owned(), bytes.clone());
                self.objects.current.borrow_mut().insert(name.to_owned(), bytes);
            })
        })
    }
}

impl Storage for TestBucket<'_> {
    fn location(&self) -> Location {
        Location::S3 { bucket: "test".to_owned(), prefix: String::new() }
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, Diagnostic> {
        self.request("list", |_| {
            let objects = self.objects.current.borrow();
            let found =
                objects.iter().filter(|(name, _)| name.starts_with(prefix) && self.is_reached(prefix, name));
            Some(found.map(|(name, bytes)| (name.clone(), ring::to_u64(bytes.len()))).collect())
        })
    }

    fn list_range(
        &self,
        prefix: &str,
        range: Range<&str>,
        files_max: usize,
    ) -> Result<BTreeMap<String, u64>, Diagnostic> {
        self.request("list", |_| {
            let objects = self.objects.current.borrow();
            let found = objects
                .range(range.start.to_owned()..)
                .take_while(|(name, _)| name.as_str() < range.end && self.is_reached(range.start, name));
            let found =
                found.filter(|(name, _)| name.starts_with(prefix) && *name != range.start).take(files_max);
            Some(found.map(|(name, bytes)| (name.clone(), ring::to_u64(bytes.len()))).collect())
        })
    }

    fn read(&self, name: &str) -> Result<Box<dyn Read>, Diagnostic> {
        if self.objects.throttled.borrow().iter().any(|throttled| throttled == name) {
            return Err(unusable("get", &self.location(), "", "").with(crate::storage::THROTTLED, "true"));
        }
        let is_served = !self.objects.archived.borrow().iter().any(|archived| archived == name);
        let content = |_| self.objects.current.borrow().get(name).filter(|_| is_served).cloned();
        Ok(Box::new(Cursor::new(self.request("get", content)?)))
    }

    fn write_empty(&self, name: &str) -> Result<(), Diagnostic> {
        self.put(name, Vec::new())
    }

    fn overwrite(&self, name: &str, content: &[u8]) -> Result<(), Diagnostic> {
        self.put(name, content.to_vec())
    }

    fn delete(&self, name: &str) -> Result<(), Diagnostic> {
        self.request("delete", |_| {
            (!self.is_locked(name)).then(|| _ = self.objects.current.borrow_mut().remove(name))
        })
    }

    fn create(&self, name: &str, _: u64) -> Result<Box<dyn Upload + '_>, Diagnostic> {
        self.touch(&partial(name))?;
        self.create_unmarked(name, 0)
    }

    fn create_unmarked(&self, name: &str, _: u64) -> Result<Box<dyn Upload + '_>, Diagnostic> {
        Ok(Box::new(TestUpload { bucket: self, name: name.to_owned(), bytes: Vec::new() }))
    }

    fn abort(&self, _: &str) -> Result<(), Diagnostic> {
        self.request("abort", |_| Some(()))
    }
}

struct TestUpload<'a> {
    bucket: &'a TestBucket<'a>,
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
        self.bucket.put(&self.name, self.bytes)?;
        Ok((length, self.bucket.read(&self.name)?))
    }
}
