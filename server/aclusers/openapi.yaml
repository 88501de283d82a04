paths:
  /v1/acl/users:
    get:
      tags: [acl]
      operationId: listACLUsers
      summary: The users of the Valkey port, as ACL SETUSER and this interface have set them.
      description: >-
        Without a user named default, that one is open to everybody. 412 on a node whose users come from a file.
      responses:
        "200": {description: The list., content: {application/json: {schema: {$ref: "#/components/schemas/ACLUsers"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/acl/users/{name}:
    parameters: [{$ref: "#/components/parameters/name"}]
    get:
      tags: [acl]
      operationId: showACLUser
      summary: One user.
      responses:
        "200": {description: The user., content: {application/json: {schema: {$ref: "#/components/schemas/ACLUser"}}}}
        default: {$ref: "#/components/responses/Error"}
    put:
      tags: [acl]
      operationId: setACLUser
      summary: Creates or replaces a user from Valkey ACL rules.
      description: >-
        The rules are applied to a user that is off and may do nothing. Every node judges by them at a client's next command,
        except those in the header Tercet-Pending-Nodes.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ACLRules"}}}
      responses:
        "200": {description: The user as stored., content: {application/json: {schema: {$ref: "#/components/schemas/ACLUser"}}}}
        default: {$ref: "#/components/responses/Error"}
    delete:
      tags: [acl]
      operationId: deleteACLUser
      summary: Deletes a user; its clients are disconnected at their next command. 412 for the user default.
      responses:
        "204": {description: Deleted. The header Tercet-Pending-Nodes lists the nodes that have not confirmed that.}
        default: {$ref: "#/components/responses/Error"}
components:
  schemas:
    ACLUsers:
      type: object
      required: [users]
      properties:
        users: {type: array, items: {$ref: "#/components/schemas/ACLUser"}}
    ACLUser:
      type: object
      required: [name, rules]
      properties:
        name: {type: string}
        rules: {type: array, items: {type: string}, description: "Passwords show as their SHA-256: #…"}
    ACLRules:
      type: object
      additionalProperties: false
      required: [rules]
      properties:
        rules: {type: array, items: {type: string}, examples: [["on", ">secret", "~orders:*", "+@stream"]]}
