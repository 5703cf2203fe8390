//! The dashboard's static files, embedded in the binary.

/// A static file with its URL path and content type.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asset {
    pub(super) path: &'static str,
    pub(super) content_type: &'static str,
    pub(super) text: &'static str,
}

macro_rules! assets {
    ($($path:literal $file:literal $kind:ident;)*) => {
        pub(super) const ASSETS: &[Asset] = &[$(Asset {
            path: $path, content_type: $kind, text: include_str!(concat!("../assets/", $file)),
        }),*];
    };
}

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JS: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

assets! {
    "/" "index.html" HTML;
    "/ui/app.css" "app.css" CSS;
    "/ui/icon.svg" "icon.svg" SVG;
    "/ui/app.js" "app.js" JS;
    "/ui/dom.js" "dom.js" JS;
    "/ui/live.js" "live.js" JS;
    "/ui/previews.js" "previews.js" JS;
    "/ui/overview.js" "overview.js" JS;
    "/ui/ring.js" "ring.js" JS;
    "/ui/picture.js" "picture.js" JS;
    "/ui/chord.js" "chord.js" JS;
    "/ui/nodes.js" "nodes.js" JS;
    "/ui/keys.js" "keys.js" JS;
    "/ui/transact.js" "transact.js" JS;
    "/ui/value.js" "value.js" JS;
    "/ui/format.js" "format.js" JS;
    "/ui/diff.js" "diff.js" JS;
    "/ui/browse.js" "browse.js" JS;
    "/ui/documents.js" "documents.js" JS;
    "/ui/history.js" "history.js" JS;
    "/ui/usage.js" "usage.js" JS;
    "/ui/rules.js" "rules.js" JS;
    "/ui/log.js" "log.js" JS;
    "/ui/login.js" "login.js" JS;
    "/ui/bench.js" "bench.js" JS;
    "/ui/backup.js" "backup.js" JS;
    "/ui/backups.js" "backups.js" JS;
    "/ui/collections.js" "collections.js" JS;
    "/ui/transactions.js" "transactions.js" JS;
    "/ui/node.js" "node.js" JS;
    "/ui/metrics.js" "metrics.js" JS;
    "/ui/chart.js" "chart.js" JS;
    "/ui/editor.js" "editor.js" JS;
    "/ui/entry.js" "entry.js" JS;
    "/ui/health.js" "health.js" JS;
    "/ui/leases.js" "leases.js" JS;
    "/ui/legend.js" "legend.js" JS;
    "/ui/locks.js" "locks.js" JS;
    "/ui/route.js" "route.js" JS;
    "/ui/services.js" "services.js" JS;
    "/ui/quota.js" "quota.js" JS;
    "/ui/space.js" "space.js" JS;
    "/ui/spaces.js" "spaces.js" JS;
    "/ui/upkeep.js" "upkeep.js" JS;
    "/ui/directory.js" "directory.js" JS;
    "/ui/hosts.js" "hosts.js" JS;
    "/ui/members.js" "members.js" JS;
    "/ui/users.js" "users.js" JS;
    "/ui/view.js" "view.js" JS;
}

/// The file at a path.
pub(super) fn find(path: &str) -> Option<&'static Asset> {
    ASSETS.iter().find(|a| a.path == path)
}

/// The redirect target for a page of Scalaris' dashboard.
pub(super) fn legacy_redirect(path: &str) -> Option<&'static str> {
    Some(match path {
        "/index.yaws" | "/index.html" | "/gossip.yaws" | "/dc.yaws" | "/documentation.yaws" => "/#overview",
        "/ring.yaws" | "/indexed-ring.yaws" | "/vivaldi.yaws" => "/#ring",
        "/monitor.yaws" | "/monitor_client.yaws" | "/monitor_ring.yaws" => "/#metrics",
        "/bench.yaws" => "/#bench",
        "/node.yaws" | "/local.yaws" | "/debug.yaws" | "/logger.yaws" | "/processinfo.yaws"
        | "/processtree.yaws" => "/#node",
        "/pubsub.yaws" => "/#keys",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assets_are_small_self_contained_and_have_no_inline_script() {
        let size: usize = ASSETS.iter().map(|a| a.text.len()).sum();
        assert!(size <= 240 << 10, "{size} bytes even before compression");
        for a in ASSETS {
            let text = a.text.replace("http://www.w3.org/", "");
            assert!(!text.contains("http://") && !text.contains("https://"), "{}", a.path);
            assert!(!text.contains("innerHTML") && !text.contains("eval("), "{}", a.path);
            let is_inline = a.content_type == HTML && (text.contains(" style=") || text.contains(" onclick"));
            assert!(!is_inline, "{}", a.path);
        }
    }

    #[test]
    fn the_index_page_preloads_every_module() {
        let page = find("/").expect("there is a page").text;
        for a in ASSETS.iter().filter(|a| a.content_type == JS) {
            assert!(
                // No leading slash: a proxy may serve the dashboard under a path prefix.
                page.contains(&format!("\"{}\"", a.path.trim_start_matches('/'))),
                "{} is not preloaded by the index page",
                a.path
            );
        }
    }
}
