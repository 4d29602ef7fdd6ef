export { RECEIVE_STREAM, SEND_STREAM } from "./programs.ts";
