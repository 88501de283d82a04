paths:
  /v1/regions:
    get:
      tags: [cluster]
      operationId: showRegions
      summary: The local region, its neighbours, and the messages deferred for each.
      responses:
        "200": {description: This node's view., content: {application/json: {schema: {$ref: "#/components/schemas/Regions"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/regions/{region}/probe:
    parameters: [{$ref: "#/components/parameters/region"}]
    get:
      tags: [cluster]
      operationId: probeRegion
      summary: Succeeds if this node belongs to the region and can serve publishes. Used by neighbours.
      responses:
        "200": {description: The node is serving., content: {application/json: {schema: {type: object, properties: {leader: {type: boolean}, cell: {type: integer}, unavailable: {type: array, items: {type: integer}}, cluster: {type: string}, retired: {type: array, items: {type: string}}}}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/regions/{region}/policy:
    parameters: [{$ref: "#/components/parameters/region"}]
    get:
      tags: [cluster]
      operationId: showRegionPolicy
      summary: The local region's publishing tokens (as hashes), issuers and residency rules. Used by neighbours.
      parameters:
        - {name: known, in: query, description: The digest of the policy that the neighbour has., schema: {type: string}}
        - {name: current, in: query, description: Accept only the first cell's policy., schema: {type: boolean}}
        - {name: since, in: query, description: That policy's version. A cell then serves its own copy unless it is older., schema: {type: string}}
      responses:
        "200": {description: The policy., content: {application/json: {schema: {type: object}}}}
        "204": {description: The policy has not changed.}
        default: {$ref: "#/components/responses/Error"}
  /v1/regions/{region}/refresh:
    parameters: [{$ref: "#/components/parameters/region"}]
    post:
      tags: [cluster]
      operationId: refreshRegionPolicy
      summary: Fetches and stores a neighbour's policy now. Used by that neighbour.
      responses:
        "204": {description: The stored policy is current.}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/residency:
    parameters:
      - {name: topic, in: path, required: true, description: The topic need not exist., schema: {type: string}}
    get:
      tags: [topics]
      operationId: showResidency
      summary: Whether other regions may store the topic's messages.
      responses:
        "200": {description: The residency in force., content: {application/json: {schema: {$ref: "#/components/schemas/Residency"}}}}
        default: {$ref: "#/components/responses/Error"}
    put:
      tags: [topics]
      operationId: setResidency
      summary: Sets the topic's residency and tells the neighbours.
      requestBody:
        required: true
        content:
          application/json:
            schema: {type: object, additionalProperties: false, required: [residency], properties: {residency: {type: string, enum: [failover, strict]}}}
      responses:
        "200": {description: The residency in force., content: {application/json: {schema: {$ref: "#/components/schemas/Residency"}}}}
        default: {$ref: "#/components/responses/Error"}
components:
  parameters:
    region: {name: region, in: path, required: true, schema: {type: string}}
  schemas:
    Residency:
      type: object
      required: [residency]
      properties:
        residency: {type: string, enum: [failover, strict]}
        unconfirmed: {type: array, items: {type: string}, description: Neighbours that could not be told. They apply the old residency until they reach this cluster.}
    Regions:
      type: object
      required: [region, residency, neighbours]
      properties:
        region: {type: string}
        residency: {type: string, enum: [failover, strict]}
        neighbours: {type: array, items: {$ref: "#/components/schemas/Neighbour"}}
    Neighbour:
      type: object
      required: [region, urls, state, outbox, deferred, parked, deferredBytes, quotaBytes]
      properties:
        region: {type: string}
        urls: {type: array, items: {type: string}}
        state: {type: string, enum: [up, down, rejecting]}
        error: {type: string, description: Why it is not up.}
        residency: {type: string, enum: [failover, strict], description: Missing until its policy has been fetched.}
        outbox: {type: string, description: The topic that holds its deferred messages.}
        deferred: {type: integer, description: Messages waiting for relocation.}
        parked: {type: integer, description: Messages that it refused.}
        oldestAt: {type: string, format: date-time, description: When the oldest waiting message was published.}
        deferredBytes: {type: integer, format: int64}
        quotaBytes: {type: integer, format: int64}
        relocationError: {type: string, description: Why relocation is delayed.}
