//! Divides flows or hosts among ways by their weights.

/// Returns the usable way that a number selects. A way that fails moves only its own numbers.
///
/// The high half of the number selects among all ways, and the low half among the usable ones.
#[inline(never)]
pub(crate) fn by_weight<T>(
    ways: impl Iterator<Item = T> + Clone,
    weight: impl Fn(&T) -> u64,
    is_usable: impl Fn(&T) -> bool,
    number: u64,
) -> Option<T> {
    let usual = select(ways.clone(), &weight, (number >> u32::BITS) as u32);
    usual.filter(&is_usable).or_else(|| select(ways.filter(&is_usable), &weight, number as u32))
}

fn select<T>(
    mut ways: impl Iterator<Item = T> + Clone,
    weight: impl Fn(&T) -> u64,
    fraction: u32,
) -> Option<T> {
    let total: u64 = ways.clone().map(|it| weight(&it)).sum();
    let point = (total * u64::from(fraction)) >> u32::BITS;
    let mut sum = 0;
    ways.find(|it| {
        sum += weight(it);
        sum > point
    })
}
