/** Whether a word is this name, apart from letter case and one slip. */
export function isTypoOf(word: string, name: string): boolean {
  return distance(word.toLowerCase(), name) <= 1;
}

/** The names that a word most likely stands for: those that it nearly spells, or else those that it begins. */
export function closest(word: string, names: readonly string[]): string[] {
  const typed = word.toLowerCase();
  const slips = names.map((name) => distance(typed, name));
  const least = Math.min(...slips);
  if (least <= (typed.length < 6 ? 1 : 2)) return names.filter((_, index) => slips[index] === least);
  return typed.length < 3 ? [] : names.filter((name) => name.startsWith(typed));
}

/** Counts the letters that are missing, extra or wrong, and the neighbours that are swapped. */
function distance(one: string, other: string): number {
  const rows: number[][] = [];
  const cell = (i: number, j: number) => (i === 0 || j === 0 ? i + j : (rows[i - 1]?.[j - 1] ?? 0));
  for (let i = 1; i <= one.length; i++) {
    const row: number[] = [];
    rows.push(row);
    for (let j = 1; j <= other.length; j++) {
      const isSwap = i > 1 && j > 1 && one[i - 1] === other[j - 2] && one[i - 2] === other[j - 1];
      const replaced = cell(i - 1, j - 1) + (one[i - 1] === other[j - 1] ? 0 : 1);
      const swapped = isSwap ? cell(i - 2, j - 2) + 1 : replaced;
      row.push(Math.min(cell(i - 1, j) + 1, cell(i, j - 1) + 1, replaced, swapped));
    }
  }
  return cell(one.length, other.length);
}
