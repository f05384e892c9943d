//! The names of the images that hold the files which a client has sent for a stack.

/// Hexadecimal digits of the files' digest in a name.
const TAG_DIGITS: usize = 24;

/// The name for files with this hexadecimal digest.
pub fn image(stack: &str, digest: &str) -> String {
    format!("{}-files:{digest:.TAG_DIGITS$}", repository_of(stack))
}

/// Whether an image has sent files.
pub fn is_image(image: &str) -> bool {
    owner(image).is_some()
}

/// Whether an image has files that were sent for none of these stacks.
pub fn is_foreign<'s>(image: &str, stacks: impl IntoIterator<Item = &'s String>) -> bool {
    owner(image).is_some_and(|owner| stacks.into_iter().all(|stack| repository_of(stack) != owner))
}

/// A part of an image's name cannot end in a separator.
fn repository_of(stack: &str) -> &str {
    stack.trim_end_matches(['-', '_'])
}

fn owner(image: &str) -> Option<&str> {
    let (owner, tag) = image.split('@').next()?.rsplit('/').next()?.rsplit_once("-files:")?;
    (tag.len() == TAG_DIGITS && tag.bytes().all(|it| it.is_ascii_hexdigit())).then_some(owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_belong_to_their_stack_in_every_spelling() {
        let (name, own, other) = (image("shop_", &"a".repeat(64)), ["shop_".to_owned()], ["sho".to_owned()]);
        assert_eq!(name, format!("shop-files:{}", "a".repeat(24)));
        for name in [name.clone(), format!("docker.io/library/{name}")] {
            assert!(is_image(&name) && !is_foreign(&name, &own) && is_foreign(&name, &other));
        }
        // The image of a service that is called `files`.
        assert!(!is_image("shop-files:latest"));
    }
}
