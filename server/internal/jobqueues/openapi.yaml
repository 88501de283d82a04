paths:
  /v1/job-queues:
    get:
      tags: [topics]
      operationId: listJobQueues
      summary: Lists the queues of BullMQ, Bull, Sidekiq, Celery, RQ, Resque and Asynq, those with the oldest waiting job first.
      description: Needs the scope monitor or admin for all topics. Without admin, the names are omitted unless the request gives them.
      parameters:
        - {$ref: "#/components/parameters/jobQueue"}
        - {$ref: "#/components/parameters/jobQueueMatch"}
        - {$ref: "#/components/parameters/jobQueueDB"}
        - {name: limit, in: query, description: The number of queues to list. The totals cover all., schema: {type: integer, minimum: 0, default: 100}}
        - {name: stale, in: query, description: Lets a node that is not ready respond from its own replica., schema: {type: boolean}}
      responses:
        "200":
          description: The queues.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/JobQueues"}
        default: {$ref: "#/components/responses/Error"}
  /v1/job-queues/metrics:
    get:
      tags: [topics]
      operationId: showJobQueueMetrics
      summary: Returns Prometheus gauges for up to 1,000 job queues of this node's replica.
      description: Needs the scope admin, or monitor and the parameter queue. A node that is not ready returns no series.
      parameters:
        - {$ref: "#/components/parameters/jobQueue"}
        - {$ref: "#/components/parameters/jobQueueMatch"}
        - {$ref: "#/components/parameters/jobQueueDB"}
      responses:
        "200":
          description: The metrics.
          content:
            text/plain:
              schema: {type: string}
        default: {$ref: "#/components/responses/Error"}
  /v1/job-queues/jobs:
    get:
      tags: [topics]
      operationId: listFrameworkJobs
      summary: Takes one step of a search among the jobs of a queue.
      description: Needs the scope admin for all topics. A step ends after 100 ms, so it can have no job and still a next step.
      parameters:
        - {name: queue, in: query, required: true, schema: {type: string, minLength: 1}}
        - {name: db, in: query, description: Needed only if several databases have the queue., schema: {type: integer, minimum: 0, maximum: 15}}
        - {name: state, in: query, schema: {type: string, enum: [failed, running, delayed, waiting]}}
        - {name: id, in: query, description: Ends the search at the first job with this ID., schema: {type: string, maxLength: 1024}}
        - {name: text, in: query, description: Case-sensitive text in the arguments or the error., schema: {type: string, maxLength: 1024}}
        - {name: cursor, in: query, description: The next of the step before., schema: {type: string}}
        - {name: limit, in: query, description: "The most jobs to list. With 0, they are only counted.", schema: {type: integer, minimum: 0, maximum: 1000, default: 100}}
        - {name: stale, in: query, description: Lets a node that is not ready respond from its own replica., schema: {type: boolean}}
      responses:
        "200":
          description: The step.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/JobPage"}
        default: {$ref: "#/components/responses/Error"}
  /v1/job-queues/retry:
    post:
      tags: [topics]
      operationId: retryFrameworkJobs
      summary: Retries up to 100 failed jobs of BullMQ or Sidekiq, atomically.
      description: Needs the scope admin for all topics. Repeat it with next as the cursor until there is none.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              description: It needs either id or all.
              required: [queue]
              additionalProperties: false
              properties:
                queue: {type: string, minLength: 1}
                db: {type: integer, minimum: 0, maximum: 15}
                id: {type: string, maxLength: 1024}
                all: {type: boolean}
                text: {type: string, maxLength: 1024}
                cursor: {type: string, description: "The next of the step before, or the first of a search among the failed jobs."}
      responses:
        "200":
          description: The step, without its jobs.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/JobPage"}
        default: {$ref: "#/components/responses/Error"}
components:
  parameters:
    jobQueue:
      name: queue
      in: query
      description: Selects the queues with these names.
      schema: {type: array, maxItems: 100, items: {type: string}}
    jobQueueMatch:
      name: match
      in: query
      description: Selects the queues whose names match this glob pattern. Needs the scope admin.
      schema: {type: string}
    jobQueueDB:
      name: db
      in: query
      description: Selects the queues in these databases, instead of in all.
      schema: {type: array, items: {type: integer, minimum: 0, maximum: 15}}
  schemas:
    JobQueues:
      type: object
      required: [countedAt, total, totals, queues]
      properties:
        countedAt: {type: string, format: date-time}
        stale: {type: boolean, description: "The node is not ready, so its replica may be out of date."}
        partial: {type: boolean, description: "Queues may be missing: the node is still searching its keys, or there are too many."}
        namesHidden: {type: boolean}
        total: {type: integer, description: The number of selected queues.}
        totals:
          type: object
          description: The sums of the counts that are known.
          required: [waiting, running, delayed, failed]
          properties:
            waiting: {type: integer, format: int64}
            running: {type: integer, format: int64}
            delayed: {type: integer, format: int64}
            failed: {type: integer, format: int64}
        depth: {type: integer, format: int64, description: "Running jobs, and waiting and overdue jobs of queues that are not paused. Absent if waiting jobs may be missing."}
        queues: {type: array, items: {$ref: "#/components/schemas/JobQueue"}}
    JobQueue:
      type: object
      description: A number that the keys do not tell is absent.
      required: [framework, db, paused]
      properties:
        framework: {type: string, description: "bullmq, bull, sidekiq, celery, rq, resque or asynq."}
        db: {type: integer}
        name: {type: string, description: "The queue's key, or the common prefix of its keys."}
        paused: {type: boolean}
        waiting: {type: integer, format: int64}
        running: {type: integer, format: int64}
        delayed: {type: integer, format: int64}
        failed: {type: integer, format: int64}
        overdue: {type: integer, format: int64, description: "The delayed jobs that were due over a minute ago. Absent without any, and in a paused queue."}
        oldestSeconds: {type: number, description: How long the oldest waiting or overdue job has waited; 0 without any.}
        oldestIsMinimum: {type: boolean, description: A job may have waited longer than oldestSeconds.}
        obstacle: {type: string, description: "Why waiting jobs do not run, if the keys show it: no-worker, rate-limit or concurrency-limit."}
        failedRecently: {type: integer, format: int64, description: The failed jobs that are known to have failed in the last 15 minutes.}
        dueAfterTimeout: {type: integer, format: int64, description: "The delayed tasks of Celery that are due in more than an hour, its default visibility timeout."}
    JobPage:
      type: object
      description: One step of a search or a retry. Its counts cover this step.
      required: [framework, db, examined, matched, total]
      properties:
        framework: {type: string}
        db: {type: integer}
        jobs: {type: array, items: {$ref: "#/components/schemas/FrameworkJob"}}
        examined: {type: integer, format: int64, description: Includes the jobs of other queues that share a key with this one.}
        unreadable: {type: integer, format: int64, description: "The jobs and keys that are too large, or not in the framework's format."}
        matched: {type: integer, format: int64}
        retried: {type: integer, format: int64}
        refused: {type: integer, format: int64, description: The matches that Tercet does not retry. refusal is the first one's.}
        refusal: {$ref: "#/components/schemas/JobRefusal"}
        total: {type: integer, format: int64, description: The number of jobs that a whole search would examine now.}
        first: {type: string, description: "In a first step, the cursor that repeats the search without the jobs that have failed since."}
        next: {type: string, description: The cursor of the next step. Absent at the end.}
        note: {type: string, description: What the framework does not record.}
    FrameworkJob:
      type: object
      description: What the framework does not record is absent. A text that is not UTF-8 is quoted, with escapes.
      required: [id, state]
      properties:
        id: {type: string}
        state: {type: string, description: "failed, running, delayed or waiting."}
        name: {type: string}
        arguments: {type: string, description: "JSON, or else the framework's own description of them."}
        attempts: {type: integer, format: int64, description: The attempts that have failed.}
        createdAt: {type: string, format: date-time}
        dueAt: {type: string, format: date-time}
        startedAt: {type: string, format: date-time}
        failedAt: {type: string, format: date-time}
        error: {type: string}
        stack: {type: string, description: Only for a job that was asked for by its ID.}
        truncated: {type: boolean, description: "A text is cut at 1 KiB, or at 256 KiB if the job was asked for by its ID."}
        refusal: {$ref: "#/components/schemas/JobRefusal"}
    JobRefusal:
      type: object
      description: Why Tercet does not retry a failed job, and the framework's own command for it.
      required: [reason, command]
      properties:
        reason: {type: string}
        command: {type: string}
