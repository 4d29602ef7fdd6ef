import type { Host } from "../../host/host.ts";
import type { StateFile } from "../../host/state-file.ts";
import { readState } from "../../host/state-file.ts";

/** One of tailmox's own files, as seen from a node. */
export interface State<T> {
  /** Returns undefined only if there is no such file. Throws if it is damaged or from a newer release. */
  read(): Promise<T | undefined>;
}

export function openState<T>(host: Host, file: StateFile<T>): State<T> {
  return { read: () => readState(host, file) };
}
