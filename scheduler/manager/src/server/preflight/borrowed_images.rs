//! Keeps the image of a bound client from standing in for the public one that another stack names.

use std::collections::BTreeSet;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_core::{BorrowedImage, Command};
use orch_notice::{self as notice, Notice};
use orch_spec::model::ServiceSpec;

use crate::control::request;
use crate::server::{Refused, Server};

/// Checks the image names that a stack begins to use. Returns warnings.
pub(super) async fn check(server: &Server, command: &Command) -> Result<Vec<Notice>, Refused> {
    let (stack, original, services): (_, _, Vec<&ServiceSpec>) = match command {
        Command::ApplyStack(up) => {
            let selected = up.spec.services.values().filter(|service| up.images.contains_key(&service.image));
            (&up.spec.name, up.spec.copy.as_ref().map(|copy| &copy.original), selected.collect())
        }
        Command::UpdateService(update) => (&update.stack, None, vec![&update.spec]),
        Command::PutService(put) => (&put.stack, None, vec![&put.spec]),
        Command::RunOneOff(run) => (&run.stack, None, vec![&run.one_off]),
        _ => return Ok(Vec::new()),
    };

    let built: BTreeSet<_> =
        services.iter().filter(|service| service.build.is_some()).map(|service| &service.image).collect();
    let named: BTreeSet<_> =
        services.iter().flat_map(|service| service.further_images().chain([&service.image])).collect();

    let initiator = request::initiator();
    let mut warnings = Vec::new();
    for image in named.difference(&built) {
        let borrowed = server.control.read(|state| {
            let original = original.map_or(state.original_of(stack), String::as_str);
            state.borrowed_image(initiator.as_ref(), stack, image).filter(|borrowed| borrowed.stack != original)
        });
        let Some(BorrowedImage { stack: owner, looks_public }) = borrowed else { continue };
        if !server.images.is_local(image).await {
            continue;
        }

        let text = notice::image_of_bound_client(&image, &owner);
        if looks_public {
            let hint = format!(
                "`orch image pull {image}` gets the public image; to run this one, give it another name with `orch image tag`"
            );
            return Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint(hint).into());
        }
        warnings.push(text);
    }
    Ok(warnings)
}
