import type { Fixture } from "./fixture.ts";

/** Overwrites the start of a ZFS volume in rpool/data with random bytes, synced, and gives its new checksum. */
export async function fillVolume(fixture: Fixture, host: string, volume: string, mib = 4): Promise<string> {
  const write = `dd of=/dev/zvol/rpool/data/${volume} bs=1M iflag=fullblock conv=fsync`;
  await fixture.sh(host, `zfs-exec test -b /dev/zvol/rpool/data/${volume}`);
  await fixture.sh(host, `head -c ${mib}M /dev/urandom | zfs-exec ${write}`);
  return checksumOf(fixture, host, volume);
}

export async function checksumOf({ sh }: Fixture, host: string, volume: string): Promise<string> {
  return (await sh(host, `zfs-exec md5sum /dev/zvol/rpool/data/${volume}`)).slice(0, 32);
}
