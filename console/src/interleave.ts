// Orders lists that are cut off, so that frequent items don't hide rare ones.

/** The first item of each kind, then the second of each, and so on. */
export function interleave<T>(items: T[], kindOf: (item: T) => unknown): T[] {
  return [...Map.groupBy(items, kindOf).values()]
    .flatMap((own) => [...own.entries()])
    .sort(([a], [b]) => a - b)
    .map(([, item]) => item);
}
