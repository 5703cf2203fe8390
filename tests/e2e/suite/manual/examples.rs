//! Runs the shell examples of the README and `docs/guide` as they are written, each page in one [`Shell`].
//!
//! | in a page | what the test does |
//! |---|---|
//! | a block of `sh` | Runs it once, as if it were pasted. Every command must succeed |
//! | a block of `console` | Runs each line that starts with `$ `, and compares any output that is shown. As a reader who waits for a ring would, it repeats a command until the output agrees |
//! | `<!-- not run: REASON -->` | Skips the next block |
//! | `<!-- test: COMMANDS -->` | Runs what the prose describes or assumes, with the functions of `functions.sh`, and of `production.sh` if the page needs machines |
//! | a block of one of [`OTHER_LANGUAGES`] | Nothing |
//! | any other block or comment | Fails, so that nothing is skipped by accident |
//!
//! No test sets a flag or a variable of kvnode that the page does not name, except for the addresses of the
//! nodes that it starts.
//!
//! In a shown output, `...` stands for any lines, or at the end of a line for its rest. A command must fail
//! exactly if that output has an error or a finding.

use super::page::{Page, Part};
use super::report;
use super::shell::{Shell, quote};
use harness::poll::{ensure, until};
use harness::s3::S3;
use harness::{Res, docker, machines};
use regex_lite::Regex;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

const OTHER_LANGUAGES: [&str; 8] = ["text", "toml", "yaml", "nginx", "rust", "python", "go", "js"];
/// The page that needs machines with engines, and is a test of its own.
const PRODUCTION: &str = "docs/guide/production.md";
/// The page that needs MinIO.
const STANDBY: &str = "docs/guide/standby.md";
/// How long a command is repeated.
const AGREES_WITHIN: Duration = Duration::from_mins(1);
/// The pause before a command is repeated.
const PAUSE: Duration = Duration::from_millis(250);

/// What differs from run to run: ids, versions, sizes, durations and times.
static VARIABLE: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        r"\b[nr]-[0-9a-f]{16}\b",
        r"\b(version|release|up to) [\d.]+",
        r"\b(\d+ of )?\d+ bytes",
        r"\b[\d.]+([KMGT]i)?B\b",
        r"\b[\d.]+ ?(us|ms|s)\b",
        r"\b\d{4}-\d\d-\d\dT[\d:]+Z",
        r"@\[[\d.]+\]",
    ];
    Regex::new(&patterns.join("|")).expect("the patterns are valid")
});

enum Step<'a> {
    Script(&'a str),
    Command { command: &'a str, shown: Vec<&'a str> },
}

/// Why the examples cannot run here, if they cannot.
pub(crate) fn missing() -> Option<String> {
    let lacks = |program: &&str| Command::new(program).arg("--help").output().is_err();
    let program =
        ["curl", "dig", "etcdctl", "node", "prometheus", "promtool", "python3"].into_iter().find(lacks);
    program.map(|program| format!("there is no {program}")).or_else(machines::systemd_missing)
}

/// The steps of a page, each with its line.
fn steps(page: &Page) -> Res<Vec<(usize, Step<'_>)>> {
    let (mut steps, mut parts) = (Vec::new(), page.parts.iter());
    while let Some((line, part)) = parts.next() {
        let invalid = |why: &str| format!("{}: {why}", page.at(*line));
        match part {
            Part::Comment(comment) => match comment.split_once(':') {
                Some(("test", commands)) => steps.push((*line, Step::Script(commands))),
                Some(("not run", reason)) if !reason.is_empty() => {
                    let is_shell = |language: &str| ["sh", "console"].contains(&language);
                    let is_next =
                        matches!(parts.next(), Some((_, Part::Block { language, .. })) if is_shell(language));
                    ensure(is_next, || invalid("no block of sh or console follows"))?;
                }
                _ => return Err(invalid("a comment is 'test: COMMANDS' or 'not run: REASON'")),
            },
            Part::Block { language, text } if language == "sh" => steps.push((*line, Step::Script(text))),
            Part::Block { language, text } if language == "console" => {
                let session = text.strip_prefix("$ ").ok_or_else(|| invalid("it must start with '$ '"))?;
                for typed in session.split("\n$ ") {
                    let (command, shown) = typed.split_once('\n').unwrap_or((typed, ""));
                    steps.push((*line, Step::Command { command, shown: shown.lines().collect() }));
                }
            }
            Part::Block { language, text } => {
                let has_command =
                    text.lines().any(|line| line.starts_with("$ ") || line.starts_with("kvnode "));
                ensure(OTHER_LANGUAGES.contains(&language.as_str()) && !has_command, || {
                    invalid(&format!(
                        "fence commands as sh or console, and other blocks as one of {OTHER_LANGUAGES:?}"
                    ))
                })?;
            }
            Part::Heading(_) | Part::Link(_) | Part::Code(_) => {}
        }
    }
    Ok(steps)
}

fn agrees(shown: &[&str], printed: &[&str]) -> bool {
    let constant = |line: &str| VARIABLE.replace_all(line, "*").into_owned();
    match (shown, printed) {
        ([], rest) => rest.is_empty(),
        (["...", shown @ ..], _) => (0..=printed.len()).any(|skipped| agrees(shown, &printed[skipped..])),
        (_, []) => false,
        ([expected, shown @ ..], [line, printed @ ..]) => {
            let is_equal = match expected.strip_suffix("...") {
                Some(start) => constant(line).starts_with(&constant(start)),
                None => constant(line) == constant(expected),
            };
            is_equal && agrees(shown, printed)
        }
    }
}

fn run_command(shell: &mut Shell, command: &str, shown: &[&str]) -> Res<()> {
    let must_succeed = !shown.iter().any(|line| line.starts_with("error ") || line.starts_with("finding: "));
    // The outer result is that of the session, whose end is final.
    until(command, AGREES_WITHIN, || {
        let (has_succeeded, output) = match shell.command(command) {
            Ok(result) => result,
            Err(why) => return Ok(Err(why)),
        };
        let printed: Vec<&str> = output.lines().collect();
        if has_succeeded == must_succeed && (shown.is_empty() || agrees(shown, &printed)) {
            return Ok(Ok(()));
        }
        std::thread::sleep(PAUSE);
        Err(format!("it {} and printed:\n{output}", if has_succeeded { "succeeded" } else { "failed" }))
    })?
}

fn run_page(page: &Page) -> Res<()> {
    if steps(page)?.is_empty() {
        return Ok(());
    }
    run_steps(page, &mut Shell::start(&page.path.with_extension("").to_string_lossy())?)
}

/// Runs a page that sets up machines, beside an S3 server.
fn run_deployment(path: &str, shell: &mut Shell) -> Res<()> {
    let s3 = S3::start_in(shell.place())?;
    s3.env().into_iter().try_for_each(|(name, value)| shell.export(name, value))?;
    shell.script(". \"$REPOSITORY/tests/e2e/suite/manual/production.sh\"")?;
    run_steps(&Page::read(path.into())?, shell)
}

fn run_steps(page: &Page, shell: &mut Shell) -> Res<()> {
    let (steps, began) = (steps(page)?, Instant::now());
    for (line, step) in &steps {
        let result = match step {
            Step::Script(text) => shell.script(text),
            Step::Command { command, shown } => run_command(shell, command, shown),
        };
        result.map_err(|why| format!("{}: {why}", page.at(*line)))?;
    }
    println!("{}: {} steps in {} s", page.path.display(), steps.len(), began.elapsed().as_secs());
    Ok(())
}

fn for_pages(select: impl Fn(&Path) -> bool, test: impl Fn(&Page) -> Res<()>) -> Res<()> {
    let pages: Vec<Page> = Page::guides()?.into_iter().filter(|page| select(&page.path)).collect();
    ensure(!pages.is_empty(), || "no page was found".to_owned())?;
    report(&pages.iter().filter_map(|page| test(page).err()).collect::<Vec<_>>())
}

/// Every block says whether it is run.
pub(crate) fn are_marked() -> Res<()> {
    for_pages(|_| true, |page| steps(page).map(|_| ()))
}

pub(crate) fn guides() -> Res<()> {
    for_pages(|path| path != Path::new(PRODUCTION) && path != Path::new(STANDBY), run_page)
}

pub(crate) fn standby() -> Res<()> {
    for_pages(|path| path == Path::new(STANDBY), run_page)
}

/// Three engines get a ring, and are destroyed. An application and an agent carry on with the restored ring.
pub(crate) fn production() -> Res<()> {
    let mut shell = Shell::start("steps")?;
    let build: Vec<String> = docker::arguments_to_build("kvnode")?.iter().map(|word| quote(word)).collect();
    shell.export("IMAGE_BUILD", &build.join(" "))?;
    run_deployment(PRODUCTION, &mut shell)
}

pub(crate) fn debian() -> Res<()> {
    run_deployment("deploy/debian/README.md", &mut Shell::start("steps")?)
}
