import type { Program } from "../world.ts";

/* The unit that `migrate` leaves behind for a guest that has not shut down in time. */

export const programs: Record<string, Program> = {
  async "restart-watcher.sh"({ node, sleep, exec, args: [tool = "", id = "", record = "", rounds] }) {
    for (let round = 0; round < Number(rounds); round++) {
      await sleep(10_000);
      if (node.read(record) === undefined) break;
      if (node.running.has(id)) continue;
      if (
        await exec([tool, "start", id]).then(
          () => true,
          () => false,
        )
      )
        return exec(["rm", "-f", record]);
    }
    return "";
  },
};
