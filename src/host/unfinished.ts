let writes = 0;

/** The name under which a file is written before its rename. One process may write the same file twice at once. */
export function unfinishedPath(path: string): string {
  return `${path}.tailmox-${process.pid}-${++writes}`;
}
