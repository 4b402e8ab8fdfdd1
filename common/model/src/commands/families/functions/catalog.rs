//! The loaded libraries, as two hashes in [`CHANNELS_DB`]. So they are replicated and backed up like
//! any item, no flush or eviction takes them, and any server lists them without an interpreter.
//!
//! ```text
//! function-libraries  name                ->  its functions' names with blanks between:bytes, code
//! function-names      name in lower case  ->  name:bytes library:bytes sha:bytes rank:number
//!                                             flags:number [description:bytes]
//! ```

use bytes::Bytes;
use collections::packing::{put_bytes, put_number, take_bytes, take_number};
use collections::types::{Hash, Type};

use crate::commands::draft::{BYTES_PER_ITEM, Draft, Open, Reply};
use crate::commands::errors::quoting;
use crate::commands::families::scripts::ScriptFlags;
use crate::limits::MAX_LIBRARIES_BYTES;
use crate::operation::{CHANNELS_DB, ItemView};

static LIBRARIES: Bytes = Bytes::from_static(b"function-libraries");
static FUNCTIONS: Bytes = Bytes::from_static(b"function-names");

/// The code of all libraries, if this is the item that has them.
pub fn libraries_in(item: &ItemView<'_>) -> Vec<Vec<u8>> {
    if item.db != CHANNELS_DB || item.key != LIBRARIES {
        return Vec::new();
    }
    let libraries = Hash::of(item.collection());
    libraries.fields().map(|(_, library)| split(library).1.to_vec()).collect()
}

/// The names of a stored library's functions, and its code.
fn split(mut library: &[u8]) -> (impl Iterator<Item = &[u8]>, &[u8]) {
    let names = take_bytes(&mut library).unwrap_or_default();
    (names.split(|byte| *byte == b' '), library)
}

pub(super) fn too_large() -> Reply {
    Reply::error(format!(
        "STORELIMIT the libraries would take more than {} MiB: remove some with FUNCTION DELETE",
        MAX_LIBRARIES_BYTES >> 20
    ))
}

pub(super) struct Function<'a> {
    pub(super) name: &'a [u8],
    pub(super) library: &'a [u8],
    /// That of the library's code.
    pub(super) sha: &'a str,
    /// Its place among the functions that the library registers.
    pub(super) rank: usize,
    pub(super) flags: ScriptFlags,
    pub(super) description: Option<&'a [u8]>,
}

impl<'a> Function<'a> {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for text in [self.name, self.library, self.sha.as_bytes()] {
            put_bytes(text, &mut out);
        }
        put_number(self.rank as u64, &mut out);
        put_number(self.flags.0.into(), &mut out);
        if let Some(text) = self.description {
            put_bytes(text, &mut out);
        }
        out
    }

    fn decode(mut input: &'a [u8]) -> Option<Self> {
        Some(Function {
            name: take_bytes(&mut input)?,
            library: take_bytes(&mut input)?,
            sha: str::from_utf8(take_bytes(&mut input)?).ok()?,
            rank: take_number(&mut input)?.try_into().ok()?,
            flags: ScriptFlags(take_number(&mut input)?.try_into().ok()?),
            description: take_bytes(&mut input),
        })
    }
}

/// A copy of both hashes. Its changes count only once it is saved.
pub(crate) struct Catalog {
    libraries: Open<Hash>,
    functions: Open<Hash>,
}

impl Catalog {
    pub(crate) fn open(draft: &mut Draft<'_>) -> Result<Catalog, Reply> {
        draft.within(CHANNELS_DB, |draft| {
            Ok(Catalog { libraries: draft.open(&LIBRARIES)?, functions: draft.open(&FUNCTIONS)? })
        })
    }

    pub(super) fn save(self, draft: &mut Draft<'_>) -> Result<(), Reply> {
        draft.within(CHANNELS_DB, |draft| {
            draft.save(self.libraries)?;
            draft.save(self.functions)
        })
    }

    pub(super) fn clear(draft: &mut Draft<'_>) {
        draft.within(CHANNELS_DB, |draft| {
            draft.remove(&LIBRARIES);
            draft.remove(&FUNCTIONS);
        });
    }

    /// The numbers of libraries and of functions.
    pub(crate) fn counts(&self) -> [usize; 2] {
        [self.libraries.len(), self.functions.len()]
    }

    pub(super) fn bytes(&self) -> usize {
        self.libraries.packed_bytes() + self.functions.packed_bytes()
    }

    /// The names of the libraries, sorted.
    pub(super) fn names(&self, draft: &mut Draft<'_>) -> Result<Vec<Vec<u8>>, Reply> {
        draft.spend(self.libraries.len() * BYTES_PER_ITEM)?;
        let mut names = Vec::from_iter(self.libraries.fields().map(|(name, _)| name.to_vec()));
        names.sort_unstable();
        Ok(names)
    }

    pub(super) fn code(&self, library: &[u8]) -> Option<&[u8]> {
        Some(split(self.libraries.get(library)?).1)
    }

    /// The function with this name, in any case.
    pub(super) fn function(&self, name: &[u8]) -> Option<Function<'_>> {
        Function::decode(self.functions.get(&name.to_ascii_lowercase())?)
    }

    pub(super) fn functions_of(&self, library: &[u8]) -> impl Iterator<Item = Function<'_>> {
        let names = self.libraries.get(library).into_iter().flat_map(|it| split(it).0);
        names.filter_map(|name| self.function(name))
    }

    /// Returns whether there was such a library.
    pub(super) fn remove(&mut self, draft: &mut Draft<'_>, library: &[u8]) -> Result<bool, Reply> {
        for name in self.libraries.get(library).into_iter().flat_map(|it| split(it).0) {
            draft.spend(BYTES_PER_ITEM + self.functions.lookup_bytes())?;
            self.functions.remove(&name.to_ascii_lowercase());
        }
        Ok(self.libraries.remove(library))
    }

    /// Adds a library with a new name. After an error, the catalog must not be saved.
    pub(super) fn insert(
        &mut self,
        draft: &mut Draft<'_>,
        (library, code): (&[u8], &[u8]),
        functions: &[Function<'_>],
    ) -> Result<(), Reply> {
        let mut stored = Vec::new();
        put_bytes(&Vec::from_iter(functions.iter().map(|it| it.name)).join(&b' '), &mut stored);
        stored.extend_from_slice(code);
        self.check_room(&stored)?;
        self.libraries.insert(library, &stored);
        for function in functions {
            draft.spend(BYTES_PER_ITEM + self.functions.lookup_bytes())?;
            if self.function(function.name).is_some() {
                return Err(quoting("ERR Function ", function.name, " already exists"));
            }
            let stored = function.encode();
            self.check_room(&stored)?;
            self.functions.insert(&function.name.to_ascii_lowercase(), &stored);
        }
        Ok(())
    }

    fn check_room(&self, value: &[u8]) -> Result<(), Reply> {
        if self.bytes() + value.len() > MAX_LIBRARIES_BYTES { Err(too_large()) } else { Ok(()) }
    }
}
