//! The shared suite against the fallbacks. It has a process of its own, because the calls for Linux make
//! theirs a subreaper.

mod suite;

use platform::portable as system;
