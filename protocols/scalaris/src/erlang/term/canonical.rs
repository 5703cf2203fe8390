//! One encoding per term. Java and each Erlang release choose different tags for the same term, but stored
//! values are compared by their bytes.

use super::{
    DEPTH_MAX, EXPORT, NEW_PID, NEW_PORT, NEW_REFERENCE, NEWER_REFERENCE, PID, PORT, REFERENCE, Reader, Term,
    TermView, Terms, V4_PORT, VERSION, Writer,
};

/// The canonical external form of `term`, which has at most twice its size. `None` if it is nested deeper
/// than [`DEPTH_MAX`].
pub fn canonical(term: Term<'_>) -> Option<Vec<u8>> {
    let mut out = Writer(Vec::with_capacity(1 + term.as_bytes().len()));
    put(out.raw(&[VERSION]), term, 0)?;
    Some(out.0)
}

/// Appends the canonical form of a term that is nested `depth` levels deep.
fn put(out: &mut Writer, term: Term<'_>, depth: usize) -> Option<()> {
    if depth > DEPTH_MAX {
        return None;
    }
    let put_all = |out: &mut Writer, mut terms: Terms<'_>| terms.try_for_each(|t| put(out, t, depth + 1));
    match term.view() {
        TermView::Integer(integer) => _ = out.big_integer(&integer),
        TermView::Float(float) => _ = out.float(float),
        TermView::Atom(name) => _ = out.atom(&name),
        TermView::Binary(_) => _ = out.raw(term.as_bytes()),
        TermView::Opaque => put_opaque(out, term)?,
        TermView::Tuple(elements) => put_all(out.tuple(elements.len()), elements)?,
        // The last part is the tail, which the length does not count.
        TermView::ImproperList(parts) => put_all(out.begin_list(parts.len() - 1), parts)?,
        TermView::List(elements) => {
            // As in Erlang, a list of 1 to 65,535 bytes has the compact form of a string.
            let byte = |element: Term<'_>| u8::try_from(element.small_integer()?).ok();
            if let Ok(length @ 1..) = u16::try_from(elements.len())
                && elements.clone().all(|element| byte(element).is_some())
            {
                out.compact_list(length).0.extend(elements.filter_map(byte));
            } else {
                put_all(out.begin_list(elements.len()), elements)?;
                out.nil();
            }
        }
        TermView::Map(parts) => put_map(out, parts, depth)?,
    }
    Some(())
}

/// Pids, ports, references and exported functions contain atoms, whose tags vary too.
fn put_opaque(out: &mut Writer, term: Term<'_>) -> Option<()> {
    // The head is the tag, and in newer references also a length of two bytes. The atoms follow it, and the
    // rest is copied, as is all of any other term.
    let (head_bytes, atoms) = match *term.as_bytes().first()? {
        PID | NEW_PID | PORT | NEW_PORT | V4_PORT | REFERENCE => (1, 1),
        NEW_REFERENCE | NEWER_REFERENCE => (3, 1),
        EXPORT => (1, 2),
        _ => (0, 0),
    };
    let mut reader = Reader(term.as_bytes());
    out.raw(reader.bytes(head_bytes)?);
    for _ in 0..atoms {
        out.atom(&reader.term()?.atom()?);
    }
    out.raw(reader.0);
    Some(())
}

/// Sorts the pairs by their encoding. Only their offsets are sorted, because a pair may be as short as two
/// bytes.
fn put_map(out: &mut Writer, mut parts: Terms<'_>, depth: usize) -> Option<()> {
    let (mut pairs, mut spans) = (Writer::default(), Vec::with_capacity(parts.len() / 2));
    while let (Some(key), Some(value)) = (parts.next(), parts.next()) {
        let start = u32::try_from(pairs.0.len()).ok()?;
        put(&mut pairs, key, depth + 1)?;
        put(&mut pairs, value, depth + 1)?;
        spans.push((start, u32::try_from(pairs.0.len()).ok()?));
    }
    let pair = |(start, end): (u32, u32)| pairs.0.get(start.try_into().ok()?..end.try_into().ok()?);
    spans.sort_unstable_by_key(|span| pair(*span));
    out.map(spans.len());
    spans.into_iter().try_for_each(|span| pair(span).map(|bytes| _ = out.raw(bytes)))
}
