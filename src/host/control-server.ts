export { CONTROL_ADDRESSES, TRY_CONNECT } from "./programs.ts";
