-- Write each document if its revision is the expected one. A document is "LENGTH:REVISION" and its
-- data, in a hash for each kind.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   changes: each has the kind, name, expected revision (false: it must not exist), new
--        revision, and data (nil: delete)
-- Reply  1 for each change, or 0 if the revision differs

local function revision_of(document)
  local length, start = string.match(document, '^(%d+):()')
  return string.sub(document, start, start + tonumber(length) - 1)
end

local names, stored = {}, {}  -- by kind
for _, change in ipairs(ARGS.changes) do
  names[change[1]] = names[change[1]] or {}
  table.insert(names[change[1]], change[2])
end
for kind, list in pairs(names) do
  stored[kind] = {}
  for index, document in ipairs(Store.fields('documents:' .. kind, list)) do stored[kind][list[index]] = document end
end

local answers, kinds = {}, {}
for index, change in ipairs(ARGS.changes) do
  local kind, name, expected, revision, data = unpack(change, 1, 5)
  local found = stored[kind][name]
  if (found and revision_of(found)) ~= expected then
    answers[index] = 0
  else
    answers[index] = 1
    kinds[kind] = true
    stored[kind][name] = data and #revision .. ':' .. revision .. data or false
    if data then
      Store.write('HSET', 'documents:' .. kind, name, stored[kind][name])
    else
      Store.write('HDEL', 'documents:' .. kind, name)
    end
  end
end
Store.flush_all()
for kind in pairs(kinds) do call('PUBLISH', PREFIX .. 'kind:' .. kind, '') end
return answers
