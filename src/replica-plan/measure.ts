/** Measures the bind mounts that a replica leaves out, because no configuration states their size. */

import { size } from "../format.ts";
import { gather, type Probe } from "../host/gather.ts";
import type { Reader } from "../host/host.ts";
import { unix } from "../host/unix-text.ts";
import { leftOutDisks } from "./plan.ts";
import type { ReplicaPlan } from "./types.ts";

/** Adding up a directory on a hard disk can take hours. Its file system then gives an upper limit. */
const SECONDS = 3;

export function measureBindMounts(home: Reader, plans: readonly ReplicaPlan[]): Promise<Map<string, string>> {
  const disks = plans.flatMap(leftOutDisks).filter(({ reason }) => reason === "bind-mount");
  return measureDirectories(home, [...new Set(disks.map(({ volume }) => volume.volid))]);
}

/** Returns sizes such as "2.1 GB" or "at most 1.4 TB" by path. A path that could not be measured has none. */
export async function measureDirectories(
  home: Reader,
  paths: readonly string[],
): Promise<Map<string, string>> {
  if (paths.length === 0) return new Map();
  const probes = paths.flatMap((path, index): [string, Probe][] => [
    [`du${index}`, { argv: ["du", "-sx", "-B1", "--", path], seconds: SECONDS }],
    [`df${index}`, { argv: ["df", "--output=used", "-B1", "--", path], seconds: SECONDS }],
  ]);
  const gathered = await gather(home, Object.fromEntries(probes), 20_000);
  const bytesOf = (probe: string) => {
    const answer = gathered?.answers.get(probe);
    return answer?.exitCode === 0 ? unix(/^\s*(\d+)/m).exec(answer.stdout)?.[1] : undefined;
  };
  return new Map(
    paths.flatMap((path, index): [string, string][] => {
      const [exact, most] = [bytesOf(`du${index}`), bytesOf(`df${index}`)];
      return exact ? [[path, size(Number(exact))]] : most ? [[path, `at most ${size(Number(most))}`]] : [];
    }),
  );
}
