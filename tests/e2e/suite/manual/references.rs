//! What the Markdown files refer to: files and headings that exist, and releases by version.

use super::page::{Page, Part};
use super::report;
use harness::Res;
use harness::binary::workspace;
use harness::poll::ensure;
use std::path::Path;

/// Words that look like a commit of this repository, but are none.
const NOT_OUR_COMMITS: [&str; 2] = [
    // 127.0.0.1 in a DNS name.
    "7f000001",
    // The revision of Scalaris whose test suites are used.
    "8579b0d44",
];

/// The anchors that GitHub gives to the headings of a page.
fn anchors(page: &Page) -> Vec<String> {
    let mut anchors = Vec::new();
    for (_, part) in &page.parts {
        let Part::Heading(heading) = part else { continue };
        let mut name = heading.to_lowercase().replace(' ', "-");
        name.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let (mut anchor, mut repetitions) = (name.clone(), 0);
        while anchors.contains(&anchor) {
            repetitions += 1;
            anchor = format!("{name}-{repetitions}");
        }
        anchors.push(anchor);
    }
    anchors
}

fn check_link(pages: &[Page], from: &Page, link: &str) -> Res<()> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let root = workspace().canonicalize().map_err(|e| e.to_string())?;
    let path = if file.is_empty() { from.path.clone() } else { from.path.with_file_name(file) };
    let path = root.join(path).canonicalize().map_err(|e| e.to_string())?;
    let path = path.strip_prefix(&root).map_err(|_| "it leads out of the repository")?;
    let has_anchor = |page: &Page| page.path == path && anchors(page).iter().any(|name| name == anchor);
    ensure(anchor.is_empty() || pages.iter().any(has_anchor), || "there is no such heading".to_owned())
}

/// Every relative link leads to a file, and its anchor to a heading.
pub(crate) fn links() -> Res<()> {
    let (pages, mut problems, mut checked) = (Page::all()?, Vec::new(), 0);
    for page in &pages {
        for (line, part) in &page.parts {
            if let Part::Link(link) = part
                && !link.contains(':')
            {
                checked += 1;
                let problem = check_link(&pages, page, link).err();
                problems.extend(problem.map(|why| format!("{}: {link}: {why}", page.at(*line))));
            }
        }
    }
    println!("{checked} links in {} files", pages.len());
    ensure(checked > 0, || "no link was found".to_owned())?;
    report(&problems)
}

/// Node and ring ids have 16 digits, and so are longer than an abbreviated hash.
fn is_commit_hash(word: &str) -> bool {
    matches!(word.len(), 7..=12 | 40)
        && word.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'))
        && word.contains(char::is_numeric)
        && word.contains(char::is_alphabetic)
        && !NOT_OUR_COMMITS.contains(&word)
}

/// Only the table of versions in the changelog names commits.
pub(crate) fn commit_hashes() -> Res<()> {
    let (mut problems, mut in_table) = (Vec::new(), 0);
    for page in Page::all()? {
        let mut section = "";
        for (number, line) in (1..).zip(page.text.lines()) {
            section = line.strip_prefix("## ").unwrap_or(section);
            for hash in line.split(|c: char| !c.is_alphanumeric()).filter(|word| is_commit_hash(word)) {
                if page.path == Path::new("CHANGELOG.md") && section == "Versions" && line.starts_with('|') {
                    in_table += 1;
                } else {
                    problems
                        .push(format!("{}: name a version instead of the commit {hash}", page.at(number)));
                }
            }
        }
    }
    ensure(in_table > 0, || "no commit was recognized in the table of CHANGELOG.md".to_owned())?;
    report(&problems)
}
