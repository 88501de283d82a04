package node_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"strings"

	"tercet.dev/tercet/server/node"
)

func Example() {
	n, err := node.Start(context.Background(), node.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close()

	// Any client of the HTTP API or of Valkey works; package client is the one for Go.
	res, err := http.Post(n.URL()+"/api/v3/topic/orders", "application/json", strings.NewReader(`{"id": 1}`))
	if err != nil {
		log.Fatal(err)
	}
	defer res.Body.Close()
	fmt.Println(res.Status)
	// Output: 201 Created
}
