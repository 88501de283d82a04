import express from "express";
import { processOrder } from "./api/queues/process-order.js";

const app = express();

// Queue routes come before body parsers, because the signature covers the raw body.
app.post("/api/queues/process-order", processOrder);
app.use(express.json());

const port = process.env.PORT ?? 3000;
app.listen(port).on("listening", () => console.log(`listening on port ${port}`));
