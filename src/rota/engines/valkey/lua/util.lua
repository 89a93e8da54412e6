-- Small helpers.

local MAX_ID = 2 ^ 53

function util.format_int(number)
    return string.format('%.0f', number)
end

-- Returns the "ref" of an ID: 7 big-endian bytes, which Redis sorts in numeric order.
function util.to_ref(id)
    return struct.pack('>I7', id < 0 and 0 or id > MAX_ID and MAX_ID or id)
end

function util.to_id(ref)
    return (struct.unpack('>I7', ref))
end

function util.map(list, transform)
    local results = {}
    for i = 1, #list do
        results[i] = transform(list[i])
    end
    return results
end

function util.filter(list, accepts)
    local results = {}
    for i = 1, #list do
        if accepts(list[i]) then
            results[#results + 1] = list[i]
        end
    end
    return results
end

function util.extend(list, items)
    for i = 1, #items do
        list[#list + 1] = items[i]
    end
    return list
end

function util.truncate(list, length)
    for i = #list, length + 1, -1 do
        list[i] = nil
    end
    return list
end

-- Flattens a table into {name, value, ...}, because a reply cannot have string keys.
function util.named_reply(fields)
    local reply = {}
    for name, value in pairs(fields) do
        util.extend(reply, {name, value})
    end
    return reply
end

-- Returns a string that was sent as a separate argument, given the index that stands for it in the request.
function util.attachment(index)
    return context.args[index]
end
