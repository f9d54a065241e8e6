//! The series of what has become of connections, and of endpoints' dropped packets.

use std::cmp::Reverse;

use overlay_api::Outcomes;

use super::declared;
use super::families::Families;
use super::reading::Reading;

pub(super) fn add(out: &mut Families, reading: &Reading) {
    backends(out, reading);
    let (attempts, time) =
        (out.counter(&declared::INGRESS_ATTEMPTS), out.seconds(&declared::INGRESS_ANSWER_TIME));
    let all = reading.services.iter().filter_map(|service| Some((&service.name, service.ingress?)));
    for (service, outcomes) in out.limit(&declared::MAX_INGRESS_ATTEMPTS, all, |(_, it)| worst_first(it)) {
        results(&outcomes).for_each(|(result, count)| attempts.add([service, result], count));
        time.add_micros([service], outcomes.answer_micros);
    }

    let attempts = out.counter(&declared::OUTSIDE_ATTEMPTS);
    results(&reading.outside).for_each(|(result, count)| attempts.add([result], count));
    out.seconds(&declared::OUTSIDE_ANSWER_TIME).add_micros([], reading.outside.answer_micros);

    let drops = out.counter(&declared::ENDPOINT_DROPPED);
    let all =
        reading.endpoint_drops.iter().flat_map(|(name, reasons)| reasons.iter().map(move |it| (name, it)));
    for (endpoint, (reason, packets)) in
        out.limit(&declared::MAX_ENDPOINT_DROPS, all, |(_, (_, it))| Reverse(**it))
    {
        drops.add([endpoint, reason], *packets);
    }

    let drops = out.counter(&declared::BAN_DROPPED);
    for ([service, ban, author], packets) in
        out.limit(&declared::MAX_BAN_DROPS, reading.ban_drops.iter(), |(_, it)| Reverse(*it))
    {
        drops.add([service, ban, author], *packets);
    }
}

fn backends(out: &mut Families, reading: &Reading) {
    let ejected = out.gauge(&declared::BACKEND_EJECTED);
    let (attempts, time) =
        (out.counter(&declared::BACKEND_ATTEMPTS), out.seconds(&declared::BACKEND_ANSWER_TIME));
    let all =
        reading.services.iter().flat_map(|service| service.backends.iter().map(|it| (&service.name, it)));
    let own = all.filter(|(_, backend)| backend.node == reading.node);
    for (service, backend) in
        out.limit(&declared::MAX_BACKEND_ATTEMPTS, own, |(_, it)| worst_first(&it.outcomes))
    {
        ejected.set([service, &backend.name], backend.is_ejected.into());
        results(&backend.outcomes)
            .for_each(|(result, count)| attempts.add([service, &backend.name, result], count));
        time.add_micros([service, &backend.name], backend.outcomes.answer_micros);
    }
}

const fn worst_first(outcomes: &Outcomes) -> Reverse<(u64, u64)> {
    Reverse((outcomes.refused + outcomes.unanswered, outcomes.attempts))
}

fn results(outcomes: &Outcomes) -> impl Iterator<Item = (&'static str, u64)> {
    let Outcomes { attempts, answered, refused, unanswered, .. } = *outcomes;
    let abandoned = attempts.saturating_sub(answered + refused + unanswered);
    [("answered", answered), ("refused", refused), ("unanswered", unanswered), ("abandoned", abandoned)]
        .into_iter()
}
