paths:
  /v1/backup:
    post:
      tags: [cluster]
      operationId: streamBackup
      summary: Streams a consistent backup that holds everything acknowledged before the request.
      description: Used by `tercet backup create`; docs/backup.md describes both bodies. A node streams one backup at a time and responds 429 to a second request.
      parameters:
        - {name: bytesPerSecond, in: query, description: "Limits how fast the node reads its files; 0 is no limit.", schema: {type: integer, minimum: 0}}
      requestBody:
        description: The chunks that the destination already has.
        content: {application/octet-stream: {}}
      responses:
        "200": {description: "The manifest, then the chunks.", content: {application/octet-stream: {}}}
        default: {$ref: "#/components/responses/Error"}
