-- Write each document if its revision is the expected one. Each of ARGS.changes has the kind, name,
-- expected revision (false: it must not exist), new revision, and data (nil: delete). Returns 1 or
-- 0 for each change.
--
-- A document is "LENGTH:REVISION" and its data, in a hash for each kind.

local function revision_of(document)
  local length, start = string.match(document, '^(%d+):()')
  return string.sub(document, start, start + tonumber(length) - 1)
end

local answers, kinds = {}, {}
for index, change in ipairs(ARGS.changes) do
  local kind, name, expected, revision, data = unpack(change, 1, 5)
  local found = Store.call('HGET', 'documents:' .. kind, name)
  if (found and revision_of(found)) ~= expected then
    answers[index] = 0
  else
    answers[index] = 1
    kinds[kind] = true
    if data then
      Store.call('HSET', 'documents:' .. kind, name, #revision .. ':' .. revision .. data)
    else
      Store.call('HDEL', 'documents:' .. kind, name)
    end
  end
end
for kind in pairs(kinds) do call('PUBLISH', PREFIX .. 'kind:' .. kind, '') end
return answers
