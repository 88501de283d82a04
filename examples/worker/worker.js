import { processOrder, sendEmail } from "./jobs.js";
import { runWorker } from "./lib/tercet/index.js";

runWorker([processOrder, sendEmail], { concurrency: 20, healthPort: Number(process.env.PORT ?? 8080) });
