/** A unit that the owner has masked stays masked. Writing its file would replace the mask, or take precedence over it. */

import { UserError } from "../errors.ts";
import type { Reader } from "./host.ts";

/** In systemd's order of precedence. `systemd.mask=` on the kernel's command line uses the first. */
const DIRECTORIES = ["/run/systemd/generator.early", "/etc/systemd/system", "/run/systemd/system"];

/** A mask is a link to /dev/null, or an empty file (docs/dev/facts/no-quorum.md#systemd). */
export async function isMasked(reader: Pick<Reader, "text">, unit: string): Promise<boolean> {
  const texts = await Promise.all(DIRECTORIES.map((directory) => reader.text(`${directory}/${unit}`)));
  return texts.find((text) => text !== undefined) === "";
}

export async function maskedAmong(reader: Pick<Reader, "text">, units: readonly string[]): Promise<string[]> {
  const masked: string[] = [];
  for (const unit of new Set(units)) if (await isMasked(reader, unit)) masked.push(unit);
  return masked;
}

/** The masked units of tailmox. */
export async function listMasked(reader: Reader): Promise<string[]> {
  const names = (await Promise.all(DIRECTORIES.map((directory) => reader.list(directory)))).flat();
  return maskedAmong(
    reader,
    names.filter((name) => /^tailmox-[\w-]+\.(?:service|socket|timer|path)$/.test(name)),
  );
}

export async function assertUnmasked(
  reader: Pick<Reader, "name" | "text">,
  units: readonly string[],
): Promise<void> {
  const masked = await maskedAmong(reader, units);
  if (masked.length === 0) return;
  const what = `${masked.join(" and ")} ${masked.length === 1 ? "is" : "are"} masked on ${reader.name}`;
  throw new UserError("E_COMMAND_FAILED", what, {
    likely: "an administrator has switched off a unit that this needs, and tailmox never removes a mask",
    fix: `on ${reader.name}: ${await unmaskAdvice(reader, masked)}; then run the same command again`,
  });
}

/** Each kind of mask is removed in another way. */
export async function unmaskAdvice(reader: Pick<Reader, "text">, units: readonly string[]): Promise<string> {
  const advice: string[] = [];
  for (const unit of units) {
    const [early, lasting, runtime] = await Promise.all(
      DIRECTORIES.map((one) => reader.text(`${one}/${unit}`)),
    );
    if (lasting === "") advice.push(`systemctl unmask ${unit}`);
    if (runtime === "") advice.push(`systemctl unmask --runtime ${unit}`);
    if (early === "") advice.push(`boot without systemd.mask=${unit}`);
  }
  return advice.join("; ");
}
