paths:
  /v1/console/status:
    get:
      tags: [console]
      operationId: consoleStatus
      summary: The cluster's health in one sentence, and what the token may do. Any scope.
      responses: &responses
        "200":
          description: >-
            Read from this node's applied state, without quorum. The members serve the console of the same release and may change.
          content: {application/json: {schema: {type: object}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/console/overview:
    get:
      tags: [console]
      operationId: consoleOverview
      summary: The findings of the health checks, and totals, the busiest topics and the groups that need attention, over the topics that the token may see.
      responses: *responses
  /v1/console/history:
    get:
      tags: [console]
      operationId: consoleHistory
      summary: Up to an hour of publish rate, ack rate, backlog and oldest age, of the cluster, a topic or a group.
      parameters:
        - {name: topic, in: query, schema: {type: string}}
        - &group {name: group, in: query, schema: {type: string}}
        - &seconds {name: seconds, in: query, schema: {type: integer, minimum: 60, maximum: 3600}, description: "Default: the shortest of 300, 900 and 3600 that covers all points."}
        - &width {name: width, in: query, schema: {type: integer, minimum: 120, maximum: 4000}, description: Adds SVG charts of this width in pixels.}
        - &utcOffset {name: utcOffsetMinutes, in: query, schema: {type: integer, minimum: -1440, maximum: 1440, default: 0}, description: The time zone of the charts' labels.}
      responses: *responses
  /v1/console/topics:
    get:
      tags: [console]
      operationId: consoleTopics
      summary: Topics with counts, rates and time to drain.
      parameters:
        - &search {name: search, in: query, schema: {type: string}, description: "A part of the name, in any letter case."}
        - &sort
          name: sort
          in: query
          schema: {type: string, default: name, enum: [name, ackRate, backlog, dead, delayed, drain, inflight, lost, oldest, publishRate, ready, retrying, state, storedBytes]}
        - &order {name: order, in: query, schema: {type: string, default: asc, enum: [asc, desc]}}
        - &offset {name: offset, in: query, schema: {type: integer, minimum: 0, maximum: 2147483647, default: 0}}
        - &limit {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 50}}
      responses: *responses
  /v1/console/groups:
    get:
      tags: [console]
      operationId: consoleGroups
      summary: Consumer groups of all topics.
      parameters:
        - {name: dead, in: query, schema: {type: boolean}, description: Only groups with dead letters.}
        - {name: name, in: query, schema: {type: array, items: {type: string}}, description: Only groups with one of these names.}
        - *search
        - *sort
        - *order
        - *offset
        - *limit
      responses: *responses
  /v1/console/topics/{topic}:
    parameters: [{$ref: "#/components/parameters/topic"}]
    get:
      tags: [console]
      operationId: consoleTopic
      summary: A topic and its groups, with consumers and the messages that will expire unprocessed.
      parameters: [*group, *search, *sort, *order, *offset, *limit]
      responses: *responses
  /v1/console/topics/{topic}/messages/{messageId}/body:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/messageId"}
    get:
      tags: [console]
      operationId: consoleBody
      summary: The first 256 KiB of a message in any state, in base64. Needs the scope receive.
      responses: *responses
  /v1/console/cluster:
    get:
      tags: [console]
      operationId: consoleCluster
      summary: Every node's reachability, lag, fsync latency, disk and version, and the latest elections.
      responses: *responses
  /v1/console/valkey/activity:
    get:
      tags: [console]
      operationId: consoleValkey
      summary: The number of keys in each database, the cluster's busiest commands, and the clients and unsupported commands of every node's Valkey port.
      responses: *responses
  /v1/console/valkey/history:
    get:
      tags: [console]
      operationId: consoleValkeyHistory
      summary: Up to an hour of the cluster's Valkey commands per second.
      parameters: [*seconds, *width, *utcOffset]
      responses: *responses
  /v1/console/valkey/keys:
    get:
      tags: [console]
      operationId: consoleKeys
      summary: Names, types, lengths and TTLs of keys. Needs the scope admin.
      parameters:
        - {name: db, in: query, schema: {type: integer, minimum: 0, maximum: 15, default: 0}, description: The database.}
        - {name: match, in: query, schema: {type: string}, description: "A glob pattern, as for SCAN."}
        - {name: cursor, in: query, schema: {type: string}, description: The next of the previous page.}
      responses: *responses
  /v1/console/valkey/value:
    get:
      tags: [console]
      operationId: consoleValue
      summary: A page of a key's value. Needs the scope admin, and the scope receive for the key's name.
      parameters:
        - {name: db, in: query, schema: {type: integer, minimum: 0, maximum: 15, default: 0}, description: The database.}
        - {name: key, in: query, schema: {type: string}, description: "The key's path, as the list of keys gives it."}
        - {name: cursor, in: query, schema: {type: string}, description: The next of the previous page.}
      responses: *responses
  /v1/console/nodes/{id}/kill:
    parameters: [{$ref: "#/components/parameters/node"}]
    post:
      tags: [console]
      operationId: consoleKill
      summary: Kills a node with SIGKILL. Only under tercet dev, which starts it again; 412 otherwise.
      responses:
        "204": {description: The node ends within a second.}
        default: {$ref: "#/components/responses/Error"}
