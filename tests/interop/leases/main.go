// Keeps many leases alive with one client, each with a key, until its standard input ends. Then it checks that none was
// lost, and lets all of them expire together.
//
// It prints "ready" when all leases are being renewed, and answers each line of its input with "renewed" when every
// lease has had two further renewals.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const prefix, granters = "leases/", 500

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func expect(found, wanted int64, what string) {
	if found != wanted {
		log.Fatalf("%s: expected %d, found %d", what, wanted, found)
	}
}

type holder struct {
	client *clientv3.Client
	// The number of confirmed renewals of each lease.
	renewals []atomic.Int64
	lost     atomic.Int64
}

func (h *holder) hold(number int, ttl int64) {
	// With a context that can be cancelled, the client would start another goroutine for each lease.
	ctx := context.Background()
	lease := must(h.client.Grant(ctx, ttl)).ID
	responses := must(h.client.KeepAlive(ctx, lease))
	must(h.client.Put(ctx, fmt.Sprint(prefix, number), "", clientv3.WithLease(lease)))
	go func() {
		for range responses {
			h.renewals[number].Add(1)
		}
		h.lost.Add(1)
	}()
}

func (h *holder) holdAll(ttl int64) {
	var group sync.WaitGroup
	for first := 0; first < granters; first++ {
		group.Add(1)
		go func(first int) {
			defer group.Done()
			for number := first; number < len(h.renewals); number += granters {
				h.hold(number, ttl)
			}
		}(first)
	}
	group.Wait()
}

// Waits for two renewals of each lease, because the first may have been in flight.
func (h *holder) waitForRenewals() {
	before := make([]int64, len(h.renewals))
	for number := range before {
		before[number] = h.renewals[number].Load()
	}
	for number := range before {
		for h.renewals[number].Load() < before[number]+2 {
			expect(h.lost.Load(), 0, "lost leases")
			time.Sleep(100 * time.Millisecond)
		}
	}
}

func (h *holder) keys(ctx context.Context) int64 {
	return must(h.client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Count
}

func main() {
	count := flag.Int64("count", 1000, "the number of leases")
	ttl := flag.Int64("ttl", 20, "their time to live in seconds")
	flag.Parse()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	connect := func() *clientv3.Client { return must(clientv3.New(clientv3.Config{Endpoints: flag.Args()})) }
	h := &holder{client: connect(), renewals: make([]atomic.Int64, *count)}
	h.holdAll(*ttl)
	expect(h.lost.Load(), 0, "leases lost while others were granted")
	fmt.Println("ready")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		h.waitForRenewals()
		fmt.Println("renewed")
	}
	expect(h.lost.Load(), 0, "lost leases")
	expect(h.keys(ctx), *count, "keys")
	expect(int64(len(must(h.client.Leases(ctx)).Leases)), *count, "listed leases")

	h.client.Close()
	h.client = connect()
	for h.keys(ctx) > 0 {
		time.Sleep(200 * time.Millisecond)
	}
	expect(int64(len(must(h.client.Leases(ctx)).Leases)), 0, "listed leases after their end")
}
