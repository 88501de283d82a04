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
