import type { Writer } from "../../../src/host/host.ts";

/** A process that is killed says nothing any more, and hears nothing: what it waits for never comes. */
export function endedAfter(
  inner: Writer,
  changes: { readonly length: number },
  count: number,
  tell: () => void,
): Writer {
  const never = new Promise<never>(() => undefined);
  const living = async <T>(work: () => Promise<T>): Promise<T> => {
    if (changes.length >= count) return never;
    const result = await work();
    if (changes.length < count) return result;
    tell();
    return never;
  };
  return {
    name: inner.name,
    run: (argv, options) => living(() => inner.run(argv, options)),
    text: (path) => living(() => inner.text(path)),
    list: (path) => living(() => inner.list(path)),
    write: (path, content, mode) => living(() => inner.write(path, content, mode)),
    remove: (path) => living(() => inner.remove(path)),
  };
}
