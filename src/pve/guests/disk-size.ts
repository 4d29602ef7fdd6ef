import type { GuestVolume } from "./config.ts";

/** The size that a disk's setting states, in bytes, or 0 if it states none. */
export function sizeOf({ options }: Pick<GuestVolume, "options">): number {
  const [, number = "0", unit = ""] = /^(\d+(?:\.\d+)?)([KMGT]?)$/.exec(options.get("size") ?? "") ?? [];
  return Number(number) * 1024 ** ["", "K", "M", "G", "T"].indexOf(unit);
}
