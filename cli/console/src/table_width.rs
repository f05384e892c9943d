//! Fits a table to the width of a terminal. Scripts get whole cells: they read from a pipe.

/// The blanks between two columns.
const GAP: usize = 3;
/// A cell is not cut below this, which still shows what kind of text it is.
const MIN_CELL_CHARS: usize = 12;

/// Columns that are never cut: half a port is another port, and half a reason is none. Their lines wrap instead.
const WHOLE_COLUMNS: [&str; 7] = ["PORTS", "STATUS", "STATE", "WHY", "ERROR", "RESULT", "NODE"];

/// Shortens the widest columns until the table fits. The first one stays whole: people copy names from it.
pub(crate) fn fit(titles: &[&str], rows: &mut [Vec<String>], terminal: usize) {
    let length = |text: &str| text.chars().count();
    let widest = |at: usize| rows.iter().filter_map(|row| row.get(at)).map(|cell| length(cell)).max().unwrap_or(0);
    let mut widths: Vec<usize> = titles.iter().enumerate().map(|(at, title)| widest(at).max(length(title))).collect();
    let total = widths.iter().sum::<usize>() + GAP * widths.len().saturating_sub(1);
    // A terminal without a size says 0.
    for _ in 0..if terminal == 0 { 0 } else { total.saturating_sub(terminal) } {
        let can_shrink =
            |at: &usize| !WHOLE_COLUMNS.contains(&titles[*at]) && widths[*at] > MIN_CELL_CHARS.max(length(titles[*at]));
        let Some(at) = (1..widths.len()).filter(can_shrink).max_by_key(|at| widths[*at]) else { break };
        widths[at] -= 1;
    }
    for (cell, width) in
        rows.iter_mut().flat_map(|row| row.iter_mut().zip(&widths)).filter(|(cell, width)| length(cell) > **width)
    {
        *cell = cell.chars().take(width - 1).chain(['…']).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_and_reasons_stay_whole() {
        let row =
            ["web-1", "Created: dependency failed to start: container db-1 exited", "127.166.211.208:8000->80/tcp"];
        let mut rows = [row.map(str::to_owned).to_vec()];
        fit(&["NAME", "STATUS", "PORTS"], &mut rows, 40);
        assert_eq!(rows[0], row);
    }

    #[test]
    fn widest_column_is_cut_and_names_stay() {
        let titles = ["NAME", "IMAGE", "STATUS"];
        let row =
            ["a-rather-long-name-1", "registry.example/team/app:1.2.3", "Up 3 seconds"].map(str::to_owned).to_vec();
        let fitted = |width| {
            let mut rows = [row.clone()];
            fit(&titles, &mut rows, width);
            rows[0].join("   ")
        };
        assert_eq!(fitted(80), row.join("   "));
        assert_eq!(fitted(0), row.join("   "));
        assert_eq!(fitted(58), "a-rather-long-name-1   registry.example/te…   Up 3 seconds");
        assert_eq!(fitted(10), "a-rather-long-name-1   registry.ex…   Up 3 seconds");
    }
}
