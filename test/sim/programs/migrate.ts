import type { Program } from "../world.ts";
import { TASKS } from "./guests.ts";

/* The unit that `migrate` leaves behind for a guest that has not shut down in time. */

export const programs: Record<string, Program> = {
  async "restart-watcher.sh"({ node, sleep, exec, args: [tool = "", id = "", record = "", rounds] }) {
    const pattern = new RegExp(
      `:(?:qm|vz)(?:stop|shutdown|reboot|suspend|rollback|restore|destroy):${id}:`,
      "g",
    );
    const countTasks = () => node.read(TASKS)?.match(pattern)?.length ?? 0;
    const known = countTasks();
    for (let round = 0; round < Number(rounds); round++) {
      await sleep(10_000);
      if (node.read(record) === undefined || countTasks() > known) break;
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
