;; The source of purse.wasm, a CosmWasm contract that holds tokens and sends any message that it is given.
;; It has no access control. Build it with `wat2wasm purse.wat`.
(module
  (memory (export "memory") 2)
  ;; The address of the first free byte. Each call has a new instance, so nothing is ever freed.
  (global $free (mut i32) (i32.const 1024))

  (data (i32.const 0) "{\"ok\":{\"attributes\":[],\"events\":[],\"messages\":[")
  (data (i32.const 64) "{\"id\":0,\"reply_on\":\"never\",\"msg\":")
  (data (i32.const 128) "}]}}")

  (func (export "interface_version_8"))
  (func (export "deallocate") (param i32))

  ;; Returns a region: the address, the capacity and the length of a buffer, which follows it.
  (func $allocate (export "allocate") (param $size i32) (result i32)
    (local $region i32)
    (local.set $region (global.get $free))
    (i32.store (local.get $region) (i32.add (local.get $region) (i32.const 12)))
    (i32.store offset=4 (local.get $region) (local.get $size))
    (global.set $free (i32.and (i32.add (i32.add (local.get $region) (local.get $size)) (i32.const 15)) (i32.const -4)))
    (local.get $region))

  (func $append (param $region i32) (param $from i32) (param $count i32)
    (loop $next
      (i32.store8
        (i32.add (i32.load (local.get $region)) (i32.load offset=8 (local.get $region)))
        (i32.load8_u (local.get $from)))
      (i32.store offset=8 (local.get $region) (i32.add (i32.load offset=8 (local.get $region)) (i32.const 1)))
      (local.set $from (i32.add (local.get $from) (i32.const 1)))
      (br_if $next (local.tee $count (i32.sub (local.get $count) (i32.const 1))))))

  (func (export "instantiate") (param $env i32) (param $info i32) (param $msg i32) (result i32)
    (local $response i32)
    (local.set $response (call $allocate (i32.const 64)))
    (call $append (local.get $response) (i32.const 0) (i32.const 47))
    (call $append (local.get $response) (i32.const 129) (i32.const 3))
    (local.get $response))

  (func (export "execute") (param $env i32) (param $info i32) (param $msg i32) (result i32)
    (local $response i32)
    (local.set $response (call $allocate (i32.add (i32.load offset=8 (local.get $msg)) (i32.const 128))))
    (call $append (local.get $response) (i32.const 0) (i32.const 47))
    (call $append (local.get $response) (i32.const 64) (i32.const 33))
    (call $append (local.get $response) (i32.load (local.get $msg)) (i32.load offset=8 (local.get $msg)))
    (call $append (local.get $response) (i32.const 128) (i32.const 4))
    (local.get $response)))
