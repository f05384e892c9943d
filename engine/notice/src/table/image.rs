//! Images, builds and registries.

kinds! {
    Warning repeats build_warning(service, diagnostic)
        "{service}: {diagnostic}";
    Warning repeats client_certificate_missing(key)
        "{key}: there is no certificate (*.cert) beside it";
    Warning repeats client_key_missing(certificate, key)
        "{certificate}: there is no {key} beside it";
    Warning repeats credential_helper_failed(registry, why, place)
        "no login for {registry}: {why}; the helper is configured in {place}";
    Warning repeats image_not_removed(name, tense, error)
        "image {name} {tense} removed: {error}";
    Note repeats image_not_sent(why)
        "this machine's image is not sent: {why}";
    Warning repeats image_of_bound_client(image, owner)
        "image {image} is not from a registry, and a client that is bound to stack {owner} may have built it";
    Note repeats image_of_snapshot_kept(names, command)
        "{names} got the image of the snapshot; `orch {command}` builds these sources";
    Note repeats kept_by_prune(name, holder)
        "{name} is kept for {holder}";
    Warning repeats login_not_used(registry, obstacle)
        "the login for {registry} was not used: {obstacle}";
    Warning repeats login_refused(host, user)
        "{host} refuses {user}; continuing without a login";
    Warning repeats login_unreadable(error)
        "{error}";
    Warning repeats logins_ignored(fault)
        "{fault}: its logins are ignored";
    Note repeats other_login_stays(place, server)
        "{place} still has a login for {server}";
    Warning repeats other_login_wins(place, server)
        "{place} has another login for {server}, which takes precedence";
    Warning repeats other_platform(shown, wanted)
        "the image says that it is for {shown}, not {wanted}; it may need an emulator";
    Warning repeats output_key_without_effect(key)
        "`{key}` of --output has no effect";
    Warning repeats password_in_process_list()
        "-p shows the password in the process list; use --password-stdin";
    Warning repeats pull_failed(error, instead)
        "{error}{instead}";
    Warning repeats push_failed(error)
        "{error}";
    Warning repeats registry_settings_damaged(error)
        "{error}";
    Warning repeats registry_warns(registry, text)
        "{registry} says: {text}";
    Note repeats sources_changed(names, command)
        "edits of the sources of {names} need `orch {command}`";
    Warning repeats transfer_warning(image, warning)
        "{image}: {warning}";
    Warning repeats upload_retried(error)
        "{error}: retrying";
}
