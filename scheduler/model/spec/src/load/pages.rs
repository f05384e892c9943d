//! Reads the files that `unavailable_page` of a route names. The proxy sees no files, so the route carries the content.

use super::Loader;
use crate::extension::ingress::{KEY, MAX_PAGE_BYTES, PAGE_KEY};
use crate::syntax::code;
use crate::syntax::diagnostic::Diagnostic;
use crate::syntax::node::Node;
use crate::syntax::source::ReadError;

impl Loader<'_> {
    /// Replaces each path by `{content: TEXT}`. A file must exist only where an `env_file` must.
    pub(super) fn resolve_pages(&mut self, stack: &mut Node, is_selected: &dyn Fn(&str) -> bool) {
        let Some(services) = stack.get_mut("services").and_then(Node::as_map_mut) else { return };
        for (name, service) in services {
            let routes = service.node.get_mut(KEY).into_iter().flat_map(Node::one_or_list_mut);
            for page in routes.filter_map(|route| route.get_mut(PAGE_KEY)) {
                let Some(path) = page.as_text() else { continue };

                let content = self.read_page(path);
                if let Err(why) = &content
                    && is_selected(name)
                    && !self.request.skip.env_files
                {
                    let text = format!("service `{name}`: cannot read `{PAGE_KEY}` {path}: {why}");
                    self.report.add(Diagnostic::error(code::UNREADABLE, text).at(page.span, ""));
                }

                let span = page.span;
                *page = Node::map(span);
                page.put("content", Node::text(content.unwrap_or_default(), span));
            }
        }
    }

    fn read_page(&self, path: &str) -> Result<String, String> {
        match self.source.read(path, MAX_PAGE_BYTES) {
            Ok(bytes) if bytes.len() <= MAX_PAGE_BYTES => {
                String::from_utf8(bytes).map_err(|_| "it is not in UTF-8".to_owned())
            }
            Ok(_) | Err(ReadError::TooLarge(_)) => Err(format!("it is larger than {} KiB", MAX_PAGE_BYTES >> 10)),
            Err(error) => Err(error.to_string()),
        }
    }
}
