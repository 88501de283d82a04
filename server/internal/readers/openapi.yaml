paths:
  /v1/topics/{topic}/readers:
    parameters: [{$ref: "#/components/parameters/topic"}]
    get:
      tags: [topics]
      operationId: showReaders
      summary: Says when this node's clients last asked for a topic's oldest message, or a group's next one.
      description: A node knows its own clients since its start. With tens of thousands of topics, it may report a read that did not happen.
      parameters:
        - {name: group, in: query, schema: {type: string}}
      responses:
        "200":
          description: The message and its readers. Without a message, the object is empty.
          content:
            application/json:
              schema:
                type: object
                properties:
                  publishedAt: {type: string, format: date-time}
                  expiresAt: {type: string, format: date-time}
                  deploymentId: {type: string}
                  askedSecondsAgo: {type: integer, description: "The last XREAD or XRANGE, or the group's last HTTP receive that covers the message's deployment."}
                  pinnedSecondsAgo: {type: integer, description: The group's last HTTP receive that named any deployment.}
        default: {$ref: "#/components/responses/Error"}
