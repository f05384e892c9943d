//! Sizes as people read them.

/// Bytes in decimal units: `12.3MB`.
pub fn size(bytes: u64) -> String {
    in_units(bytes, 1000, ["B", "kB", "MB", "GB", "TB"])
}

/// Bytes of memory in binary units, as memory limits are written: `11.8MiB`.
pub fn memory_size(bytes: u64) -> String {
    in_units(bytes, 1024, ["B", "KiB", "MiB", "GiB", "TiB"])
}

fn in_units(bytes: u64, step: u64, units: [&str; 5]) -> String {
    let mut unit = 0;
    let mut scale = 1u64;
    while unit + 1 < units.len() && bytes / scale >= step {
        scale *= step;
        unit += 1;
    }
    let tenths = u128::from(bytes) * 10 / u128::from(scale);
    if unit == 0 { format!("{bytes}B") } else { format!("{}.{}{}", tenths / 10, tenths % 10, units[unit]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_sizes_are_decimal_and_memory_sizes_binary() {
        assert_eq!(size(999), "999B");
        assert_eq!(size(12_345_678), "12.3MB");
        assert_eq!(memory_size(20 << 20), "20.0MiB");
        assert_eq!(memory_size(1023), "1023B");
    }
}
