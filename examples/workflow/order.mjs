import { createHook, getStepMetadata, getWorkflowMetadata, RetryableError, sleep } from "workflow";

/**
 * Reserves an item, waits for an approval, charges for the item and ships it a second later.
 * @param {string} item
 * @returns {Promise<string[]>} the result of each step
 */
export async function order(item) {
  "use workflow";
  const reserved = await reserve(item);
  await createHook({ token: `approve:${getWorkflowMetadata().workflowRunId}` });
  const charged = await charge(item);
  await sleep("1s");
  return [reserved, charged, await ship(item)];
}

/** @param {string} item */
async function reserve(item) {
  "use step";
  return report(`reserved ${item}`);
}

/**
 * Fails on its first attempt, to show a retry.
 * @param {string} item
 */
async function charge(item) {
  "use step";
  if (getStepMetadata().attempt === 1) {
    throw new RetryableError("the payment provider is busy", { retryAfter: "1s" });
  }
  return report(`charged for ${item}`);
}

/** @param {string} item */
async function ship(item) {
  "use step";
  return report(`shipped ${item}`);
}

/** @param {string} line */
function report(line) {
  console.log(line);
  return line;
}
