export { feed, outputOf, paced } from "../../pve/zfs/pipe.ts";
