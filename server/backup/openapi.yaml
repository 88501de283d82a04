paths:
  /v1/backup:
    post:
      tags: [cluster]
      operationId: streamBackup
      summary: Streams a consistent backup that holds everything acknowledged before the request.
      description: Used by `tercet backup create`; server/backup/DESIGN.md describes both bodies. A node streams one backup at a time and responds 429 to a second request.
      parameters:
        - {name: bytesPerSecond, in: query, description: "Limits how fast the node reads its files. It reads more slowly while its log's fsyncs are slow. 0 turns both off.", schema: {type: integer, minimum: 0}}
        - {name: recipientsHash, in: query, description: "The SHA-256 of the age recipients, for a backup that the client encrypts.", schema: {type: string, pattern: "^[0-9a-f]{64}$"}}
      requestBody:
        description: The chunks that the destination already has.
        content: {application/octet-stream: {}}
      responses:
        "200": {description: "The manifest, then the chunks.", content: {application/octet-stream: {}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/backup/last:
    get:
      tags: [cluster]
      operationId: getLastBackup
      summary: Returns the cluster's last successful backup.
      description: Needs the monitor or admin scope. If there is no leader, or it does not respond within a second, the node answers from its own state.
      responses:
        "200":
          description: "`last` is absent if no backup of this cluster is recorded."
          content:
            application/json:
              schema:
                type: object
                properties:
                  last: {$ref: "#/components/schemas/BackupRecord"}
        default: {$ref: "#/components/responses/Error"}
    put:
      tags: [cluster]
      operationId: recordBackup
      summary: Records a successful backup.
      description: "`tercet backup create` calls it after it has stored the manifest. A backup of another cluster is refused."
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/BackupRecord"}
      responses:
        "204": {description: Recorded.}
        default: {$ref: "#/components/responses/Error"}
components:
  schemas:
    BackupRecord:
      type: object
      required: [id, created, clusterId]
      properties:
        id: {type: string}
        created: {type: string, format: date-time, description: When the backup started.}
        clusterId: {type: string}
        node: {type: string, description: The node that was read.}
        bytes: {type: integer, format: int64}
        encrypted: {type: boolean}
        destination: {type: string}
