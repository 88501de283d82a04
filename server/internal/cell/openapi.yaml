paths:
  /v1/cells:
    get:
      tags: [cluster]
      operationId: listCells
      summary: The cells and their load, as this node sees them. A single cluster lists none.
      responses:
        "200": &cells {description: The cells., content: {application/json: {schema: {$ref: "#/components/schemas/Cells"}}}}
        default: &error {$ref: "#/components/responses/Error"}
    patch:
      tags: [cluster]
      operationId: setBalancer
      summary: Changes the given settings of the balancer.
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Balancer"}}}}
      responses: {"200": *cells, default: *error}
  /v1/cells/tokens:
    post:
      tags: [cluster]
      operationId: createCellToken
      summary: Creates a token with which one cluster can become a cell, within an hour.
      responses:
        "201": {description: Created., content: {application/json: {schema: {$ref: "#/components/schemas/CellToken"}}}}
        default: *error
  /v1/cells/join:
    post:
      tags: [cluster]
      operationId: joinAsCell
      summary: Makes the cluster that gets this request a cell, or adds it again after a restore. It can be repeated.
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/CellToken"}}}}
      responses:
        "200": &cell {description: The cell., content: {application/json: {schema: {$ref: "#/components/schemas/Cell"}}}}
        default: *error
  /v1/cells/{id}/drain:
    parameters: &id [{name: id, in: path, required: true, description: The cell's number., schema: {type: integer}}]
    post:
      tags: [cluster]
      operationId: drainCell
      summary: Starts moving the cell's topics to other cells.
      responses: {"200": *cell, default: *error}
  /v1/cells/{id}/resume:
    parameters: *id
    post:
      tags: [cluster]
      operationId: resumeCell
      summary: Ends a drain.
      responses: {"200": *cell, default: *error}
  /v1/cells/{id}/remove:
    parameters: *id
    post:
      tags: [cluster]
      operationId: removeCell
      summary: Removes a cell and revokes its key.
      description: 412 while it holds messages or idempotency keys of a topic.
      parameters: [{name: force, in: query, schema: {type: boolean}, description: Gives up the messages of a cell whose nodes are all gone.}]
      responses: {"204": {description: Removed.}, default: *error}
  /v1/routes:
    get:
      tags: [topics]
      operationId: listRoutes
      summary: The topics that have been moved, spread or pinned, by name.
      parameters: [{$ref: "#/components/parameters/after"}, {$ref: "#/components/parameters/limit"}]
      responses:
        "200": {description: A page., content: {application/json: {schema: {$ref: "#/components/schemas/TopicRoutes"}}}}
        default: *error
  /v1/topics/{topic}/route:
    parameters: &topic [{$ref: "#/components/parameters/queueTopic"}]
    get:
      tags: [topics]
      operationId: showRoute
      summary: The cells of a topic, and what each holds.
      responses:
        "200": &route {description: The route., content: {application/json: {schema: {$ref: "#/components/schemas/TopicRoute"}}}}
        default: *error
  /v1/topics/{topic}/spread:
    parameters: *topic
    post:
      tags: [topics]
      operationId: spreadTopic
      summary: Spreads the topic's new messages over all active cells.
      description: 412 with the reason if a guarantee would not hold.
      responses: {"200": *route, default: *error}
  /v1/topics/{topic}/move:
    parameters: *topic
    post:
      tags: [topics]
      operationId: moveTopic
      summary: Sends the topic's new messages to one cell.
      description: 412 with the reason if a guarantee would not hold.
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/TopicMove"}}}}
      responses: {"200": *route, default: *error}
  /v1/topics/{topic}/pin:
    parameters: *topic
    post:
      tags: [topics]
      operationId: pinTopic
      summary: Keeps the balancer and drains from changing the topic's route.
      responses: {"200": *route, default: *error}
  /v1/topics/{topic}/unpin:
    parameters: *topic
    post:
      tags: [topics]
      operationId: unpinTopic
      summary: Lets the balancer and drains change the topic's route again.
      responses: {"200": *route, default: *error}
components:
  schemas:
    Cells:
      type: object
      required: [self, cells, balancer, notes]
      properties:
        self: {type: integer, description: The number of the cell that responded.}
        detached: {type: boolean, description: "It has been restored or recovered, and must be added again."}
        retired: {type: boolean, description: It has been removed or replaced.}
        cells: {type: array, items: {$ref: "#/components/schemas/Cell"}}
        balancer: {$ref: "#/components/schemas/Balancer"}
        notes: {type: array, items: {$ref: "#/components/schemas/CellNote"}}
    Cell:
      type: object
      required: [id, state, clusterId, up, level, nodes, load, openTopics, drainingTopics]
      properties:
        id: {type: integer}
        state: {type: string, enum: [joining, active, draining]}
        clusterId: {type: string}
        up: {type: boolean}
        level: {type: integer, description: "The feature level, or 0 if the cell is down."}
        nodes: {type: array, items: {$ref: "#/components/schemas/CellNode"}}
        load: {$ref: "#/components/schemas/CellLoad"}
        openTopics: {type: integer, description: Topics with a route whose new messages it takes.}
        drainingTopics: {type: integer, description: Topics of which it only holds older messages.}
        pending: {type: array, items: {type: string}, description: The kinds of configuration whose current state it has not confirmed.}
    CellNode:
      type: object
      required: [id, zone, http, peer]
      properties:
        id: {type: string}
        zone: {type: string}
        http: {type: string}
        peer: {type: string}
        version: {type: string, description: Missing if the node cannot be reached.}
        leader: {type: boolean}
    CellLoad:
      type: object
      description: The highest load among the cell's nodes.
      required: [cpu, disk, logBytesPerSecond]
      properties:
        cpu: {type: number, description: The used fraction of the processor time that a node may use.}
        disk: {type: number, description: The used fraction of a node's disk.}
        logBytesPerSecond: {type: number}
    Balancer:
      type: object
      description: A cell is busy when its load has stayed above one of the thresholds for the window.
      properties:
        enabled: {type: boolean}
        cpu: {type: number}
        disk: {type: number}
        logBytesPerSecond: {type: number}
        windowSeconds: {type: integer}
    CellNote:
      type: object
      description: Why the balancer or a drain leaves a topic in a cell.
      required: [cell, reason, at]
      properties:
        cell: {type: integer}
        topic: {type: string}
        reason: {type: string}
        at: {type: string, format: date-time}
    CellToken:
      type: object
      required: [token]
      properties:
        token: {type: string}
        expiresAt: {type: string, format: date-time}
    TopicRoute:
      type: object
      required: [topic, epoch, open, draining, home, keys, pinned]
      properties:
        topic: {type: string}
        epoch: {type: integer}
        open: {type: array, items: {type: integer}, description: The cells that take new messages.}
        draining: {type: array, items: {type: integer}, description: The cells that only hold older messages.}
        home: {type: integer}
        keys: {type: string, enum: [home, idempotency, hashed], description: Where messages with a key go.}
        pinned: {type: boolean}
        changing: {type: boolean}
        reason: {type: string, description: Why the route last changed.}
        changedAt: {type: string, format: date-time}
        shares: {type: array, items: {$ref: "#/components/schemas/TopicShare"}}
    TopicShare:
      type: object
      required: [cell, up, stored, delayed, firstOffset, nextOffset]
      properties:
        cell: {type: integer}
        up: {type: boolean}
        stored: {type: integer, format: int64}
        delayed: {type: integer}
        firstOffset: {type: integer, format: int64, description: "The lowest offset that the cell may still store. Offsets include the cell's number."}
        nextOffset: {type: integer, format: int64}
        oldestAt: {type: string, format: date-time}
    TopicRoutes:
      type: object
      required: [routes]
      properties:
        routes: {type: array, items: {$ref: "#/components/schemas/TopicRoute"}}
        next: {type: string}
    TopicMove:
      type: object
      additionalProperties: false
      required: [cell]
      properties:
        cell: {type: integer}
