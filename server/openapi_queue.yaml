# The queue protocol. assembleOpenAPI merges this file into openapi.yaml.
paths:
  /api/v3/topic/{topic}:
    parameters: [{$ref: "#/components/parameters/queueTopic"}]
    post:
      tags: [queue]
      operationId: send
      summary: Stores the body, byte for byte, as one message. Creates the topic if needed.
      description: >-
        Needs the scope publish. Content-Type and up to 128 application headers, such as traceparent, are stored and
        delivered with the message. Below /regions/{region}, the same path sends to a neighbouring region.
      parameters:
        - {$ref: "#/components/parameters/retention"}
        - {$ref: "#/components/parameters/delay"}
        - {$ref: "#/components/parameters/sendDeployment"}
        - {$ref: "#/components/parameters/routing"}
        - {$ref: "#/components/parameters/durability"}
        - {$ref: "#/components/parameters/residency"}
        - name: Vqs-Idempotency-Key
          in: header
          schema: {type: string, minLength: 1, maxLength: 256}
          description: At most 256 bytes. Until the original expires, a repeat in the same topic and deployment gets its own ID and is dropped.
        - {$ref: "#/components/parameters/key"}
        - {$ref: "#/components/parameters/priority"}
        - {$ref: "#/components/parameters/debounceKey"}
        - {$ref: "#/components/parameters/debounceMaxWait"}
        - {$ref: "#/components/parameters/concurrencyKey"}
        - name: Vqs-Hold-Consumer-Group
          in: header
          schema: {$ref: "#/components/schemas/Name"}
          description: Leases the message to the sender in this group. Needs the scope receive too, and excludes a delay.
        - name: Vqs-Hold-Visibility-Timeout-Seconds
          in: header
          schema: {type: integer, minimum: 1, maximum: 3600, default: 30}
          description: The duration of that lease.
      requestBody:
        description: Up to 100 MiB, of these or any other media type. Content-Type defaults to application/octet-stream.
        content:
          application/json: {schema: {description: Any JSON value.}}
          application/octet-stream: {schema: {type: string, format: binary}}
          text/plain: {schema: {type: string}}
      responses:
        "201":
          description: The message is on disk in every in-sync zone.
          headers:
            Vqs-Message-Id: {required: true, schema: {type: string}, description: The same as messageId.}
            Tercet-Role: {description: Every response has it., schema: {type: string}}
            Tercet-Zones: {$ref: "#/components/headers/Zones"}
            Tercet-Position: {$ref: "#/components/headers/Position"}
            Tercet-Term: {$ref: "#/components/headers/Term"}
            Tercet-Warning: {$ref: "#/components/headers/Warning"}
          content: {application/json: {schema: {anyOf: [{$ref: "#/components/schemas/Sent"}, {$ref: "#/components/schemas/SentHeld"}]}}}
        "202":
          description: The home region is unavailable, and a neighbouring region has stored the message. It has no ID yet.
          headers:
            Tercet-Warning: {$ref: "#/components/headers/Warning"}
          content: {application/json: {schema: {type: object, required: [deferred], properties: {deferred: {type: boolean, description: Always true.}}}}}
        "400": {$ref: "#/components/responses/Invalid"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "429": {$ref: "#/components/responses/SendLater"}
        default: {$ref: "#/components/responses/QueueError"}
  /api/v3/topic/{topic}/batch:
    parameters: [{$ref: "#/components/parameters/queueTopic"}]
    post:
      tags: [queue]
      operationId: sendBatch
      summary: Stores 1 to 100 messages, or as many as Tercet-Batch-Max allows, of 100 MiB in all.
      description: >-
        Needs the scope publish. Each part or frame takes the headers of a send, except for a hold, and the request's
        headers are their defaults. An invalid message fails alone. A malformed body stores nothing.
      parameters:
        - {$ref: "#/components/parameters/retention"}
        - {$ref: "#/components/parameters/delay"}
        - {$ref: "#/components/parameters/sendDeployment"}
        - {$ref: "#/components/parameters/routing"}
        - {$ref: "#/components/parameters/durability"}
        - {$ref: "#/components/parameters/residency"}
        - {$ref: "#/components/parameters/key"}
        - {$ref: "#/components/parameters/priority"}
        - {$ref: "#/components/parameters/debounceKey"}
        - {$ref: "#/components/parameters/debounceMaxWait"}
        - {$ref: "#/components/parameters/concurrencyKey"}
      requestBody:
        required: true
        content:
          multipart/mixed: {schema: {type: string, format: binary, description: "One part per message, with CR LF line ends and no preamble."}}
          application/vnd.tercet.batch: {schema: {$ref: "#/components/schemas/Frames"}}
      responses:
        "200":
          description: >-
            One result per message, in order; JSON unless Accept names frames. A result frame has an empty head and the
            message ID, or a head with status and code and the error text. That of a deferred message is empty.
          headers:
            Tercet-Batch-Max: {schema: {type: integer}, description: "After a request in frames: the number of messages that such a request of up to 3 MiB may have. Without it, 100."}
            Tercet-Duplicates: {schema: {type: string}, description: "In the compact framing: the positions of the duplicates, from 0 and separated by commas."}
            Tercet-Zones: {$ref: "#/components/headers/Zones"}
            Tercet-Position: {$ref: "#/components/headers/Position"}
            Tercet-Term: {$ref: "#/components/headers/Term"}
            Tercet-Warning: {$ref: "#/components/headers/Warning"}
          content:
            application/json: {schema: {$ref: "#/components/schemas/Batch"}}
            application/vnd.tercet.batch: {schema: {$ref: "#/components/schemas/Frames"}}
        "400": {$ref: "#/components/responses/Invalid"}
        "429": {$ref: "#/components/responses/SendLater"}
        default: {$ref: "#/components/responses/QueueError"}

  /api/v3/topic/{topic}/consumer/{group}:
    parameters: [{$ref: "#/components/parameters/queueTopic"}, {$ref: "#/components/parameters/queueGroup"}]
    post:
      tags: [queue]
      operationId: receive
      summary: Leases the group's next messages. Creates the group if needed.
      description: Needs the scope receive, and an Accept header that names one of the response's formats. Wildcards do not count.
      parameters:
        - {$ref: "#/components/parameters/accept"}
        - {$ref: "#/components/parameters/visibility"}
        - {$ref: "#/components/parameters/maxConcurrency"}
        - {$ref: "#/components/parameters/worker"}
        - {$ref: "#/components/parameters/confirmsSuspects"}
        - {$ref: "#/components/parameters/workerGroups"}
        - {$ref: "#/components/parameters/receiveDeployment"}
        - {$ref: "#/components/parameters/routing"}
        - name: Vqs-Max-Messages
          in: header
          schema: {type: integer, minimum: 1, maximum: 100, default: 1}
          description: Above 10 only with the format application/vnd.tercet.batch.
        - name: Vqs-Cursor-Fallback
          in: header
          schema: {type: string, enum: [earliest, latest], default: earliest}
          description: Where a new group starts.
        - name: Tercet-Wait-Seconds
          in: header
          schema: {type: integer, minimum: 0, maximum: 60, default: 0}
          description: How long to wait if there is no message. Not with a peek.
        - name: Tercet-Receive-Ahead
          in: header
          schema: {type: integer, minimum: 0, maximum: 1, default: 0}
          description: >-
            With 1, the receive takes only first deliveries, and none if the group does not allow workers to buffer them. It cannot wait.
            Start each message within 200 ms of the request, or release it with Tercet-Unstarted.
      responses:
        "200": {$ref: "#/components/responses/Delivered"}
        "204": {description: No message is ready.}
        "400": {$ref: "#/components/responses/Invalid"}
        "429": {$ref: "#/components/responses/ReceiveLater"}
        default: {$ref: "#/components/responses/QueueError"}
  /api/v3/topic/{topic}/consumer/{group}/id/{messageId}:
    parameters: [{$ref: "#/components/parameters/queueTopic"}, {$ref: "#/components/parameters/queueGroup"}, {$ref: "#/components/parameters/messageId"}]
    post:
      tags: [queue]
      operationId: receiveByID
      summary: Leases one message by its ID.
      description: Needs the scope receive, and an Accept header that names one of the response's formats. Wildcards do not count.
      parameters:
        - {$ref: "#/components/parameters/accept"}
        - {$ref: "#/components/parameters/visibility"}
        - {$ref: "#/components/parameters/maxConcurrency"}
        - {$ref: "#/components/parameters/worker"}
        - {$ref: "#/components/parameters/confirmsSuspects"}
        - {$ref: "#/components/parameters/receiveDeployment"}
        - {$ref: "#/components/parameters/routing"}
      responses:
        "200": {$ref: "#/components/responses/Delivered"}
        "400": {$ref: "#/components/responses/Invalid"}
        "404": {$ref: "#/components/responses/NoMessage"}
        "409":
          description: >-
            The message cannot be leased now: `leased_elsewhere`, `not_yet_visible`, `parked`, `paused`, `key_busy`, or
            `duplicate` with originalMessageId.
          headers: {Retry-After: {$ref: "#/components/headers/RetryAfter"}}
          content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
        "410":
          description: "The group is done with the message: `already_acknowledged`, `coalesced`."
          content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
        "429": {$ref: "#/components/responses/ReceiveLater"}
        default: {$ref: "#/components/responses/QueueError"}

  /api/v3/topic/{topic}/consumer/{group}/lease/{receiptHandle}:
    parameters: &lease
      - {$ref: "#/components/parameters/queueTopic"}
      - {$ref: "#/components/parameters/queueGroup"}
      - {name: receiptHandle, in: path, required: true, schema: {type: string}, description: The handle as the receive returned it.}
      - {$ref: "#/components/parameters/receiveDeployment"}
    delete:
      tags: [queue]
      operationId: acknowledge
      summary: Acknowledges a leased message, so that the group does not get it again.
      description: Needs the scope receive.
      parameters:
        - name: Vqs-Experimental-If-Coalesced
          in: header
          schema: {type: integer, minimum: 0, maximum: 2147483647, default: 0}
          description: The number of coalesced messages that the acknowledgement covers.
      responses:
        "204": {description: Acknowledged.}
        "400": {$ref: "#/components/responses/Invalid"}
        "404": {$ref: "#/components/responses/NoMessage"}
        "409":
          description: >-
            The lease is over: `lease_expired`, `not_in_flight`, `not_holder`. With `concurrency_coalesced_pending` it
            continues: handle the message again, and acknowledge with Vqs-Experimental-If-Coalesced.
          headers:
            Vqs-Error-Code: {schema: {type: string, enum: [concurrency_coalesced_pending]}}
            Vqs-Experimental-Coalesced: {schema: {type: integer}, description: The same as coalescedCount.}
          content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
        default: {$ref: "#/components/responses/QueueError"}
    patch: &changeVisibility
      tags: [queue]
      operationId: changeVisibility
      summary: Sets when a lease ends, or releases the message for a retry.
      description: Needs the scope receive.
      parameters:
        - name: Vqs-Experimental-Handoff
          in: header
          schema: {type: integer, minimum: 0, maximum: 1, default: 0}
          description: With 1 and a timeout of 0, the message is redelivered at once and this delivery does not count as failed.
        - &reject
          name: Tercet-Reject
          in: header
          schema: {type: integer, minimum: 0, maximum: 1, default: 0}
          description: With 1, a release makes a dead letter at once. In a group with park false, it stays a release.
        - &snooze
          name: Tercet-Snooze
          in: header
          schema: {type: string, enum: ["0", "1", key], default: "0"}
          description: >-
            With 1, a release uses up no delivery, and does not raise the backoff. With key, it also pauses the message's key for
            that time, or else the response has Tercet-Warning.
            With Vqs-Experimental-Handoff too, it is a handoff with a delay, which keeps Tercet-Run-Alone.
        - &interrupted
          name: Tercet-Interrupted
          in: header
          schema: {type: integer, minimum: 0, maximum: 1, default: 0}
          description: >-
            With 1, a release says that the worker's stop has ended the handler. That uses up no delivery,
            at most three times for a message, and not if maxDeliveries is 1.
        - &unstarted
          name: Tercet-Unstarted
          in: header
          schema: {type: integer, minimum: 0, maximum: 1, default: 0}
          description: >-
            With 1, a release with a timeout of 0 undoes a delivery that no handler has seen. After its first delivery,
            the message comes before the new ones.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Extend"}}}
      responses:
        "200":
          description: Changed. Unless the message was released, its receipt handle stays valid.
          headers:
            Vqs-Experimental-Handoff: {schema: {type: string, enum: [accepted, not_immediate, limit_reached]}, description: The outcome of a handoff.}
            Tercet-Rejected: {schema: {type: integer}, description: The number of dead letters that Tercet-Reject has made.}
          content: {application/json: {schema: {type: object, required: [success], properties: {success: {type: boolean, description: Always true.}}}}}
        "400": {$ref: "#/components/responses/Invalid"}
        "404": {$ref: "#/components/responses/NoMessage"}
        "409":
          description: "The lease is over: `lease_expired`, `not_in_flight`, `not_holder`."
          content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
        default: {$ref: "#/components/responses/QueueError"}
  /api/v3/topic/{topic}/consumer/{group}/lease/{receiptHandle}/visibility:
    parameters: *lease
    patch:
      <<: *changeVisibility
      operationId: changeVisibilityAlias
      summary: The same as changeVisibility.
  /api/v3/topic/{topic}/consumer/{group}/acknowledge:
    parameters: &leases
      - {$ref: "#/components/parameters/queueTopic"}
      - {$ref: "#/components/parameters/queueGroup"}
      - {$ref: "#/components/parameters/receiveDeployment"}
    post:
      tags: [queue]
      operationId: acknowledgeBatch
      summary: Acknowledges 1 to 100 messages.
      description: Needs the scope receive.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              required: [receiptHandles]
              properties: {receiptHandles: {type: array, minItems: 1, maxItems: 100, items: {type: string}}}
      responses:
        "200": {$ref: "#/components/responses/Settled"}
        "400": {$ref: "#/components/responses/Invalid"}
        default: {$ref: "#/components/responses/QueueError"}
  /api/v3/topic/{topic}/consumer/{group}/extend:
    parameters: *leases
    post:
      tags: [queue]
      operationId: changeVisibilityBatch
      summary: Extends or releases 1 to 100 leases.
      description: Needs the scope receive.
      parameters: [*reject, *snooze, *interrupted, *unstarted]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Leases", required: [visibilityTimeoutSeconds]}}}
      responses:
        "200": {$ref: "#/components/responses/Settled"}
        "400": {$ref: "#/components/responses/Invalid"}
        default: {$ref: "#/components/responses/QueueError"}

components:
  parameters:
    queueTopic: {name: topic, in: path, required: true, schema: {$ref: "#/components/schemas/Name"}}
    queueGroup: {name: group, in: path, required: true, schema: {$ref: "#/components/schemas/Name"}, description: The consumer group.}
    accept:
      name: Accept
      in: header
      required: true
      schema: {type: string, enum: [application/json, application/x-ndjson, multipart/mixed, application/vnd.tercet.batch]}
      description: The format of the response. Generated clients parse application/json.
    retention:
      name: Vqs-Retention-Seconds
      in: header
      schema: {type: integer, minimum: 60, maximum: 31622400}
      description: >-
        How long the message is kept, counted from the send; by default the topic's setting, or else a day. The topic's
        retentionMaxSeconds caps it, counted from when the message is due. A gateway takes at most 604800.
    delay:
      name: Vqs-Delay-Seconds
      in: header
      schema: {type: integer, minimum: 0, maximum: 31622400, default: 0}
      description: The time until the message is visible, at most its retention.
    key:
      name: Tercet-Key
      in: header
      schema: {type: string, minLength: 1, maxLength: 256}
      description: The message key, by which ordered and fair groups schedule deliveries. At most 256 bytes.
    priority:
      name: Tercet-Priority
      in: header
      schema: {type: integer, minimum: 1, maximum: 5}
      description: 1 goes first, and the default is 3. Refused with priority_unused unless a group of the topic has the setting priorities.
    debounceKey:
      name: Tercet-Debounce-Key
      in: header
      schema: {type: string, minLength: 1, maxLength: 256}
      description: Replaces the message of this topic, deployment and debounce key that is not due yet. Needs a delay.
    debounceMaxWait:
      name: Tercet-Debounce-Max-Wait-Seconds
      in: header
      schema: {type: integer, minimum: 1, maximum: 31622400}
      description: The latest due time, counted from the first message of a series of replacements. At least the delay.
    concurrencyKey:
      name: Vqs-Experimental-Concurrency-Key
      in: header
      schema: {type: string, minLength: 1, maxLength: 256}
      description: A message key that also coalesces. While a message with it is leased, that delivery covers the further ones.
    sendDeployment: {name: Vqs-Deployment-Id, in: header, schema: {$ref: "#/components/schemas/Name"}, description: The message's deployment.}
    receiveDeployment: {name: Vqs-Deployment-Id, in: header, schema: {$ref: "#/components/schemas/Name"}, description: Only messages of this deployment.}
    routing:
      name: Vqs-Routing
      in: header
      schema: {type: string, enum: [follow, pin], default: pin}
      description: With follow, the deployment is tercet-follow, whose messages go to the current deployment.
    durability:
      name: Tercet-Durability
      in: header
      schema: {type: string, enum: [in-sync, all]}
      description: With all, nothing is stored unless every intended zone is in sync. The default is the node's.
    residency:
      name: Tercet-Residency
      in: header
      schema: {type: string, enum: [failover, strict], default: failover}
      description: With strict, the send fails while the home region is unavailable.
    visibility:
      name: Vqs-Visibility-Timeout-Seconds
      in: header
      schema: {type: integer, minimum: 0, maximum: 3600, default: 60}
      description: The duration of the lease. 0 peeks, which changes nothing and returns expired receipt handles.
    worker:
      name: Tercet-Worker
      in: header
      schema: {type: string}
      description: >-
        The receiver's HOST/PID, for the console and message timelines: up to 100 ASCII letters, digits and `._-/`.
        Any other value is ignored. Without Vqs-Cursor-Fallback, a receive with this header gets 412 instead of creating
        an undeclared group that would replay acknowledged messages.
    workerGroups:
      name: Tercet-Worker-Groups
      in: header
      schema: {type: string}
      description: >-
        With Tercet-Worker: the worker's other groups of this topic and deployment that name no start, separated by commas.
        A receive that creates its own undeclared group first creates up to 100 of those, unless they would replay acknowledged messages.
    confirmsSuspects:
      name: Tercet-Confirms-Suspects
      in: header
      schema: {type: integer, minimum: 0, maximum: 1, default: 0}
      description: >-
        With 1, the lease of a message with Tercet-Run-Alone counts neither as a delivery nor as an expired lease until the
        receiver extends or ends it.
    maxConcurrency:
      name: Vqs-Max-Concurrency
      in: header
      schema: {type: integer, minimum: 1, maximum: 2147483647}
      description: The number of leases that the group may hold at once; unlimited by default.
  headers:
    Zones: {schema: {type: integer}, description: The number of zones that had the message on disk.}
    Position: {schema: {type: integer, format: int64}, description: Its Raft log index.}
    Term: {schema: {type: integer, format: int64}, description: The leader's term.}
    Warning: {schema: {type: string}, description: Says that a message was stored but will expire undelivered or may not be debounced.}
    RetryAfter: {schema: {type: integer}, description: Seconds to wait before a retry.}
  responses:
    Delivered:
      description: The messages. If Accept names several formats, frames are preferred, then multipart/mixed, then NDJSON.
      headers:
        Tercet-Receive-Ahead:
          schema: {type: integer, enum: [1]}
          description: The group has more messages, and a worker may receive them ahead.
      content:
        application/json:
          schema: {type: object, required: [messages], properties: {messages: {type: array, items: {$ref: "#/components/schemas/Message"}}}}
        application/x-ndjson: {schema: {$ref: "#/components/schemas/Message", description: One per line.}}
        multipart/mixed:
          schema: {type: string, format: binary, description: "One part per message, with the headers of MessageHeaders. No line end follows the last delimiter."}
        application/vnd.tercet.batch: {schema: {$ref: "#/components/schemas/Frames", description: "One frame per message, with the headers of MessageHeaders."}}
    Settled:
      description: Each lease succeeds or fails on its own.
      content: {application/json: {schema: {$ref: "#/components/schemas/Settled"}}}
    Invalid:
      description: >-
        Nothing happened: `invalid_name`, `invalid_header`, `invalid_body`, `bad_request`; for a receive
        `not_acceptable`; for a lease `invalid_receipt`, or `extend_past_expiry` with messageExpiresAt.
      content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
    TooLarge:
      description: "The body exceeds 100 MiB or the topic's messageBytesMax: `message_too_large`."
      content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
    NoMessage:
      description: "The message has expired, was acknowledged, or belongs to another topic, group or deployment: `message_not_found`."
      content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
    SendLater:
      description: >-
        Nothing was stored; retry on any node. Among the codes are `no_leader`, `draining`, `overloaded`, `disk_full`,
        `topic_full`, `zones_unavailable`, `region_unavailable`, `rate_limited` and `quota_exceeded`. A send never gets 503.
      headers: {Retry-After: {$ref: "#/components/headers/RetryAfter"}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
    ReceiveLater:
      description: Nothing was leased. Among the codes are `concurrency_limit`, `unsettled_limit`, `delivery_rate_limit`, `overloaded` and `rate_limited`.
      headers: {Retry-After: {$ref: "#/components/headers/RetryAfter"}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
    QueueError:
      description: >-
        Any other error, such as 401 for a missing token or 403 for a missing scope. After 429 or 503 nothing happened;
        retry on any node. After 500 or 504 the outcome is unknown, so retry a send only with an idempotency key.
      headers: {Retry-After: {$ref: "#/components/headers/RetryAfter"}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
  schemas:
    Name: {type: string, minLength: 1, maxLength: 256, pattern: "^[A-Za-z0-9_-]+$"}
    Frames:
      type: string
      format: binary
      description: >-
        A sequence of frames. Each has the length of its remainder and the length of its head, both as minimal unsigned
        LEB128 varints, then the head, then the body. The head has one "name: value" line per header, ending in LF.
    Sent:
      type: object
      required: [messageId]
      properties:
        messageId: {type: string}
        duplicate: {type: boolean, description: "True if an earlier message has the idempotency key, so that this one was not stored. Otherwise absent."}
    SentHeld:
      type: object
      description: The response to a send with Vqs-Hold-Consumer-Group.
      required: [messageId, hold]
      properties:
        messageId: {type: string}
        duplicate: {type: boolean, description: As in Sent.}
        hold: {$ref: "#/components/schemas/Hold"}
    Hold:
      type: object
      required: [status, consumerGroup]
      properties:
        status: {type: string, enum: [held, duplicate, coalesced, concurrency_limited, lost, error], description: Only with held does the sender have the lease.}
        consumerGroup: {type: string}
        receiptHandle: {type: string}
        deliveryCount: {type: integer}
        leaseExpiresAt: {type: string, format: date-time}
        createdAt: {type: string, format: date-time}
        expiresAt: {type: string, format: date-time}
        originalMessageId: {type: string}
    Batch:
      type: object
      required: [results]
      properties:
        results: {type: array, items: {$ref: "#/components/schemas/BatchResult"}}
    BatchResult:
      type: object
      required: [status]
      properties:
        status: {type: string, enum: [sent, deferred, failed]}
        messageId: {anyOf: [{type: string}, {type: "null"}], description: Null for a deferred message.}
        duplicate: {type: boolean, description: As in Sent.}
        statusCode: {type: integer, description: The status with which a single send would have failed.}
        code: {type: string}
        error: {type: string}
        hint: {type: string}
        retryable: {type: boolean}
    Message:
      type: object
      required: [messageId, receiptHandle, deliveryCount, timestamp, contentType, body]
      properties:
        messageId: {type: string}
        receiptHandle: {type: string, description: Identifies this lease.}
        deliveryCount: {type: integer, minimum: 1, description: Counted per group.}
        handoffCount: {type: integer}
        attempt: {type: integer, description: "After a redrive: the deliveries since, without handoffs."}
        timestamp: {type: string, format: date-time, description: When the message was sent.}
        expiresAt: {type: string, format: date-time}
        contentType: {type: string}
        headers: {type: object, additionalProperties: {type: string}, description: The stored headers. Repeated ones are joined with commas.}
        body: {type: string, contentEncoding: base64}
    MessageHeaders:
      type: object
      description: The headers of a delivered part or frame. The stored headers follow, with their names in lower case.
      required: [Content-Type, Vqs-Message-Id, Vqs-Receipt-Handle, Vqs-Delivery-Count, Vqs-Timestamp]
      properties:
        Content-Type: {type: string}
        Vqs-Message-Id: {type: string}
        Vqs-Receipt-Handle: {type: string}
        Vqs-Delivery-Count: {type: string, pattern: "^[0-9]+$"}
        Vqs-Experimental-Handoff-Count: {type: string, pattern: "^[0-9]+$"}
        Tercet-Attempt: {type: string, pattern: "^[0-9]+$", description: "After a redrive: the deliveries since, without handoffs."}
        Tercet-Run-Alone:
          type: string
          enum: ["true"]
          description: Two of the message's leases have expired, or one and this is its last delivery. It may be what kills its workers.
        Tercet-Expired-Leases: {type: string, pattern: "^[1-5]$", description: "The leases that have run out since the handler last returned, up to 5."}
        Vqs-Timestamp: {type: string, format: date-time}
        Vqs-Expires-At: {type: string, format: date-time}
    Extend:
      type: object
      required: [visibilityTimeoutSeconds]
      properties:
        visibilityTimeoutSeconds: &timeout
          type: integer
          minimum: 0
          maximum: 31622400
          description: The lease ends this long from now, at most 3600. With release, the delay before the redelivery. More than 3600 implies release, and a gateway refuses it.
        release: &release {type: boolean, default: false, description: Ends the lease now.}
        reason: &reason {type: string, maxLength: 1024, description: "With release, becomes the message's last error. At most 1024 bytes."}
    Leases:
      type: object
      additionalProperties: false
      required: [receiptHandles]
      properties:
        receiptHandles: {type: array, minItems: 1, maxItems: 100, items: {type: string}}
        visibilityTimeoutSeconds: *timeout
        release: *release
        reason: *reason
    Settled:
      type: object
      required: [succeeded, failed]
      properties:
        succeeded: {type: integer}
        failed: {type: array, items: {$ref: "#/components/schemas/SettleFailure"}}
    SettleFailure:
      type: object
      required: [receiptHandle, code, error]
      properties:
        receiptHandle: {type: string}
        code: {type: string, description: The error code that a request for this lease alone would get.}
        error: {type: string}
