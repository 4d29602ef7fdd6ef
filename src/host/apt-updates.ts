export { LIST_REBOOT_REASONS, LIST_UPDATES } from "./programs.ts";
