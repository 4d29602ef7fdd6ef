import { Exit, type Program } from "../world.ts";

export const programs: Record<string, Program> = {
  "read-guest-configs.pl"({ node, args }) {
    if (node.read("/etc/pve/.vmlist") === undefined) throw new Exit("");
    return [...args, ...[...node.db.guests.values()].map(({ path }) => path)]
      .flatMap((path) => node.read(path)?.replace(/^/gm, ">").replace(/^/, `${path}\n`) ?? [])
      .join("\n");
  },
};
