import { ownConfig } from "../unit/membership/import/samples.ts";
import { type Fixture, STARTABLE } from "./fixture.ts";

/**
 * Gives a standalone host what hosts have that were in use for years: VMs, of which the first runs and the others start
 * with the host, a container's configuration, and one entry of every other kind (samples.ts). `first` is the lowest
 * guest number, so that two hosts can clash or not.
 */
export async function fillHost(
  fixture: Fixture,
  host: string,
  { guests = 2, first = 100 }: { readonly guests?: number; readonly first?: number } = {},
): Promise<void> {
  const files = Object.entries(ownConfig({ node: host, first })).filter(
    ([path]) => !path.includes("/qemu-server/"),
  );
  const write = files.map(([path, text]) => {
    const file = `/etc/pve/${path}`;
    return `mkdir -p ${file.replace(/\/[^/]*$/, "")}; echo ${Buffer.from(text).toString("base64")} | base64 -d >${file}`;
  });
  await fixture.sh(host, ["set -e", ...write].join("\n"));
  // The number after the first two is the container's.
  const numbers = Array.from({ length: guests }, (_, i) => first + (i < 2 ? i : i + 1));
  const create = numbers.map((id, i) => {
    const [name, more] = i === 0 ? ["web", ""] : [i === 1 ? "database" : `vm${id}`, "--onboot 1"];
    return `qm create ${id} --name ${name} ${STARTABLE} --scsi0 disks:4,format=qcow2 ${more}`;
  });
  const then = guests > 1 ? [`qm snapshot ${first + 1} before-update`] : [];
  if (guests > 0) then.push(`qm start ${first}`);
  await fixture.sh(host, ["set -e", ...create, ...then].join("\n"));
}
