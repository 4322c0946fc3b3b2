//! The files of `gateway/console`, embedded in the binary. A test compares the list with the folder.

macro_rules! embedded {
    ($($path:literal,)*) => {
        /// The path and content of each file, sorted by path.
        pub(super) static FILES: &[(&str, &[u8])] =
            &[$(($path, include_bytes!(concat!("../../../console/", $path)))),*];
    };
}

embedded! {
    "app.js",
    "index.html",
    "lib/api.js",
    "lib/chart.js",
    "lib/dom.js",
    "lib/form.js",
    "lib/format.js",
    "lib/icons.js",
    "lib/live.js",
    "lib/login.js",
    "lib/page.js",
    "lib/sections.js",
    "lib/session.js",
    "lib/shell.js",
    "lib/table.js",
    "lib/ui.js",
    "logo.svg",
    "pages/workbench/highlight.js",
    "pages/workbench/proposal.js",
    "pages/workbench/starters.js",
    "style.css",
}
