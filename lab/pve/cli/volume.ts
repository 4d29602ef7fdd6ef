import { PveError } from "../errors.ts";
import { mustFindVolume } from "../storage/volume-files.ts";
import { renameVolume } from "../storage/volumes.ts";
import { openUp } from "./open-up.ts";
import { say } from "./say.ts";

/** What lab/pve/perl/Storage.pm asks: `size VOLID` or `rename VOLID VMID NAME`. */
export async function volumeMain([what, volid = "", vmid, name = ""]: readonly string[]): Promise<number> {
  const node = await openUp();
  switch (what) {
    case "size":
      say(`${(await mustFindVolume(node, volid)).size}`);
      return 0;
    case "rename":
      say(await renameVolume(node, volid, Number(vmid), name));
      return 0;
    default:
      throw new PveError(`lab-pve-volume cannot ${what}`);
  }
}
