paths:
  /v1/debug/settings:
    get:
      tags: [cluster]
      operationId: getNodeSettings
      summary: Returns this node's settings, without secrets.
      description: Needs the admin scope, and no quorum.
      responses:
        "200":
          description: The value of each flag of `tercet server`, wherever it was given. An embedded node has no flags.
          content:
            application/json:
              schema:
                type: object
                properties:
                  flags: {type: object, additionalProperties: {type: string}}
        default: {$ref: "#/components/responses/Error"}
  /v1/debug/profiles/{name}:
    get:
      tags: [cluster]
      operationId: getProfile
      summary: Returns a profile of this node.
      description: Needs the admin scope, and no quorum. A node takes one CPU profile at a time.
      parameters:
        - {name: name, in: path, required: true, schema: {type: string, enum: [cpu, goroutine, heap]}}
        - {name: seconds, in: query, description: The length of a CPU profile., schema: {type: integer, minimum: 1, maximum: 300, default: 10}}
      responses:
        "200": {description: "A file for `go tool pprof`.", content: {application/octet-stream: {}}}
        default: {$ref: "#/components/responses/Error"}
