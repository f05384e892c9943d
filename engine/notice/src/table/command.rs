//! Options, settings and connections of any command.

kinds! {
    Warning repeats client_certificate_not_renewed(folder, error)
        "the cluster replaces its CA, and the certificate in {folder} cannot be renewed: {error:#}; ask an administrator for a new one (`orch cluster client create`)";
    Note repeats compatibility_without_effect()
        "--compatibility has no effect: container names are always joined by `-`";
    Warning repeats context_overridden(variable)
        "{variable} is set and overrides this context";
    Warning repeats copy_without_effect()
        "--copy has no effect: this command takes the full names of objects, whichever stack has them";
    Note repeats deletion_target(target)
        "this command acts on {target}";
    Warning repeats doubtful_container_option(diagnostic)
        "{diagnostic}";
    Warning repeats file_read_in_part(diagnostic)
        "{diagnostic}";
    Warning repeats format_with_quiet()
        "--format has no effect with --quiet";
    Note repeats no_browser(opener, error)
        "cannot open a browser by {opener}: {error}";
    Warning repeats notification_fails(name, error)
        "notification {name} fails: {error}";
    Warning once notification_for_unknown_stack(unknown)
        "there is no stack {unknown} yet";
    Warning repeats option_without_effect(option, reason)
        "{option} has no effect: {reason}";
    Note repeats other_manager_used(first, name, url)
        "{first} does not answer for context {name}; using the manager {url}";
    Note repeats parallel_without_effect()
        "--parallel has no effect: each node runs at most 16 operations at once";
    Note repeats run_takes_service(image)
        "`run` takes a service; for an image, use `orch container run {image}`";
    Warning repeats stack_name_lacks_variable(variable, stack)
        "variable {variable} in `name` is not set: acting on stack {stack}";
    Warning repeats start_not_recorded(error)
        "{error:#}";
    Warning repeats trace_not_sent(error)
        "cannot send the trace: {error:#}";
    Warning repeats verbose_without_effect()
        "--verbose has no effect: only `watch` and `system df` have more to say";
}
