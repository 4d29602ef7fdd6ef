import { Exit, type Program } from "../world.ts";

/* src/restore/archive-files.sh. The simulated disks have no files, so an archive has the disk's blocks. */

export const programs: Record<string, Program> = {
  "archive-files.sh"({ node, args: [prefix, since, , device = "", folder = ""] }) {
    const name = device.replace(/^\/dev\/(?:zvol\/)?/, "");
    const [, volume] =
      [...node.volumes].find(([one]) =>
        device ? one === name : one.endsWith(folder.replace(/.*\//, "/")),
      ) ?? [];
    if (!volume) throw new Exit("the disk has no file system that can be mounted");
    node.write(`${prefix}.tar.zst`, JSON.stringify({ since, data: volume.data }));
    return `${volume.data.length} 1000 ${prefix}.tar.zst\n`;
  },
};
