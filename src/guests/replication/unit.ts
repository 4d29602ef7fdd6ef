export {
  removeService,
  type Service,
  serviceJournal,
  startService,
  stopService,
} from "../../host/service.ts";
